// What a row of the table of conditions (table.ts) holds, and how it becomes a message. The texts are for a reader who
// knows PostgreSQL, but not Understudy. They may have placeholders such as `{member}`. The codes are inferred from the
// rows, so `isolatedDeclarations` needs `as string` after a text that is not a literal.

import type { UnsavedEvent } from '../../../cluster/index.ts';
import type { AdviceName, GuideName } from './advice.ts';

/** A condition that Understudy cannot resolve by itself, or that an operator should know about at once. */
export interface Alarm {
  readonly severity: 'alarm';
  /** One sentence that says what has happened. */
  readonly problem: string;
  /** The consequences for writes and reads. */
  readonly effect: string;
  /** Names no operation that could be refused. Those belong in `advice`. */
  readonly remedy: string;
  /** The message for when the problem is gone. Status words all other ways in which an alarm ends. */
  readonly cleared: string;
  /** The operations that follow the remedy, each while its own check allows it. */
  readonly advice?: readonly AdviceName[];
  /** The page that the runbook links to. */
  readonly guide?: GuideName;
  /** Set if the alarm is about the primary or the standby leader, and not about the member that raises it. */
  readonly subject?: 'leader';
  /** The part that finds the problem. While that part is away, the alarm's absence is no good news. */
  readonly source?: 'decision' | 'maintenance' | 'archiver' | 'router';
  /** After a restart, the check can need minutes to find the problem again. */
  readonly isFoundLate?: true;
  /** Writes fail or hang. Status then omits the effects of other alarms, which assume that all else works. */
  readonly stopsWrites?: true;
  /** The alarm is about failed attempts to start or rebuild the server. Its cause is the last such failure. */
  readonly isRetried?: true;
  /** The problem may clear up by itself or be repaired quickly, so an agent's maintenance reports it with a delay. */
  readonly isTransient?: true;
}

/** A condition that is harmless so far. An alarm's row has these texts too if the check of resources can find it. */
export interface Warning {
  /** The heading on the dashboard. */
  readonly title: string;
  /** The whole message, with its advice. */
  readonly warning: string;
}

/** Values for the placeholders. `why` is the cause, usually in PostgreSQL's words. */
export type AlarmDetails = UnsavedEvent['inputs'];

export const NOT_AFFECTED = 'Writes and reads are not affected.';

/** The words that stand in for a detail that the alarm's source did not provide. */
const PLACEHOLDER_DEFAULTS: Readonly<Record<string, string>> = {
  member: 'this server',
  primary: 'server',
  missing: 'the servers that do not answer',
  holder: 'a replica',
  members: 'several servers',
  leader: 'one server',
  router: 'The router',
  step: 'in progress',
  filter: '--idle-for 5min',
};

export type Alarms<Rows> = { readonly [Code in keyof Rows]: Rows[Code] & Alarm };

/** Gives the rows the severity `alarm`, and the attributes of `shared` that they lack. */
export function defineAlarms<Rows extends Record<string, Omit<Alarm, 'severity'>>>(
  rows: Rows,
  shared: Pick<Alarm, 'subject' | 'guide' | 'source' | 'stopsWrites'> = {},
): Alarms<Rows> {
  return addToRows(rows, { severity: 'alarm', ...shared }) as Alarms<Rows>;
}

export function addToRows<Rows extends object, Shared>(
  rows: Rows,
  shared: Shared,
): { [Code in keyof Rows]: Rows[Code] & Shared } {
  const entries = Object.entries(rows).map(([code, row]) => [code, { ...shared, ...row }]);
  return Object.fromEntries(entries);
}

/** Returns an alarm's message: the problem, its cause, the effect and the remedy. */
export function formatAlarm(
  { problem, effect, remedy }: Pick<Alarm, 'problem'> & Partial<Alarm>,
  details: AlarmDetails,
): string {
  const cause = details['why'] ? ` Cause: ${String(details['why']).replace(/\.$/, '')}.` : '';
  const rest = remedy === undefined ? '' : `${effect === undefined ? '' : ` ${effect}`} What to do: ${remedy}`;
  return fillPlaceholders(problem, details) + cause + fillPlaceholders(rest, details);
}

export function fillPlaceholders(text: string, details: AlarmDetails): string {
  return text.replaceAll(/\{(\w+)\}/g, (_, name: string) =>
    String(details[name] || (PLACEHOLDER_DEFAULTS[name] ?? details[name])),
  );
}
