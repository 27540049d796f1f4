// Emits the events of the alarms that a supervisor raises itself, so that each beginning has an end.

import type { MemberId, UnsavedEvent } from '@understudy/core/cluster';
import {
  type AlarmCode,
  type AlarmDetails,
  CONDITIONS,
  fillPlaceholders,
  formatAlarm,
} from '@understudy/core/failover';

/** Raises an alarm, or ends it if `details` is null. */
export type AlarmReporter = (code: AlarmCode, member: MemberId | null, details: AlarmDetails | null) => void;

/** An alarm that is already raised gets another event only if its cause has changed. */
export function createAlarmReporter(emit: (event: UnsavedEvent) => void): AlarmReporter {
  const raised = new Map<string, AlarmDetails>();
  return (code, member, details) => {
    const key = `${code} ${member}`;
    const previous = raised.get(key);
    const event = { member, term: null, atMs: Date.now(), inputs: { code } };
    if (details === null) {
      const message = raised.delete(key) && fillPlaceholders(CONDITIONS[code].cleared, { member, ...previous });
      if (message) emit({ ...event, kind: 'alarm-cleared', message });
    } else if (!previous || previous['why'] !== details['why']) {
      raised.set(key, details);
      emit({ ...event, kind: 'alarm', message: formatAlarm(CONDITIONS[code], { member, ...details }) });
    }
  };
}
