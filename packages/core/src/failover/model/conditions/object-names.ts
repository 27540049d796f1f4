// Hides the names of tables, indexes and roles in alarms and events, for readers who have not logged in anywhere.

import type { ClusterEvent } from '../../../cluster/index.ts';
import { formatAlarm } from './condition.ts';
import { type AlarmCode, findAlarm } from './table.ts';

/** The causes of these alarms can name objects. Their other texts have no placeholder but `member`. */
const ALARMS_WITH_NAMES: ReadonlySet<string> = new Set<AlarmCode>([
  'collation-changed',
  'declarations-not-applied',
  'maintenance-failing',
  'primary-damaged',
  'rebuild-ineffective',
  'replica-damaged',
]);

const HIDDEN = 'The details can name tables or roles, and are shown only with the token.';

export function hideNamesInAlarm<T extends { code: string; member: string | null; message: string }>(alarm: T): T {
  if (!ALARMS_WITH_NAMES.has(alarm.code)) return alarm;
  return { ...alarm, message: `${formatAlarm(findAlarm(alarm.code), { member: alarm.member })} ${HIDDEN}` };
}

/** An event that is about neither an alarm nor declarations says with the input `namesObjects` that it has names. */
export function hideNamesInEvent(event: ClusterEvent): ClusterEvent {
  const { kind, member, message } = event;
  const { why: _, ...inputs } = event.inputs;
  if (kind === 'declarations-applied' || kind === 'declarations-differ' || inputs['namesObjects'] === true)
    return { ...event, inputs, message: HIDDEN };
  const code = String(inputs['code']);
  if (!ALARMS_WITH_NAMES.has(code)) return event;
  return {
    ...event,
    inputs,
    ...(kind === 'alarm' && { message: hideNamesInAlarm({ code, member, message }).message }),
  };
}
