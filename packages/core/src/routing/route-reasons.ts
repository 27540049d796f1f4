// The catalogue of the reasons for a routing decision, with their descriptions and with advice for operators.

import { type ClassificationReasonCode, describeClassificationReason } from '@understudy/sql';

interface RouteReasonDefinition {
  readonly description: string;
  /** How to get such reads to the replicas. Only the reasons that keep a read on the primary have advice. */
  readonly advice?: string;
}

/** The reasons that come from the session and the cluster. Those that come from the statement are in `sql/`. */
const ROUTE_REASONS = {
  write: { description: 'needs the primary' },
  'fresh-replica': { description: 'a read, on the replica that is fresh enough and should answer first' },
  'last-resort': { description: 'a read, on a replica with recent failures, because there is no other' },
  'may-be-stale': {
    description: 'a read that may be stale, because the primary does not answer and freshness cannot be proved',
  },
  'read-only-transaction': { description: 'in a transaction that has only read' },

  'write-transaction': {
    description: 'writes or locks rows, or follows a write in its transaction',
    advice: 'Only the primary can run these reads. They do not count toward the share on replicas.',
  },
  'sent-with-others': {
    description: 'was sent in one query or Sync group with a statement that needs the primary',
    advice: 'Send the read by itself.',
  },
  'asked-for-primary': {
    description: 'understudy.route = primary',
    advice:
      'Remove the setting where it is not needed: strong reads are as fresh on a replica. A login trigger implies it.',
  },
  'primary-takes-reads': {
    description: 'a read, on the primary, which takes part of the reads (readsOnPrimary: share)',
    advice: 'Set routing.readsOnPrimary to fallback to leave these reads to the replicas.',
  },
  'cheaper-on-primary': {
    description:
      'a read that costs a replica several times more, usually because a replica cannot skip dead index entries',
    advice:
      'Run VACUUM (INDEX_CLEANUP ON) on its tables. For a queue, set vacuum_index_cleanup = on and a low autovacuum_vacuum_scale_factor.',
  },
  'primary-trial': {
    description: 'a costly read, which the router now and then tries on the primary to compare the costs',
    advice: 'This concerns about 1 % of such reads. routing.readsOnPrimary: never turns it off.',
  },
  'usage-turn': {
    description: 'a frequent read, which now and then runs on the primary so that its indexes count as used there',
    advice: 'Each worker does this about once a minute for each such read. routing.readsOnPrimary: never turns it off.',
  },
  'no-replica': {
    description:
      'a read, but no replica is available: none is running, or all have failed, are paused, lag or do not respond',
    advice: 'Repair, resume or add a replica.',
  },
  'replicas-stale': {
    description: 'a read, but no replica has replayed enough yet',
    advice: 'Find out why the replicas lag, raise routing.freshWaitMs, or use the consistency level session.',
  },
  'replicas-late': {
    description: 'a read, but the replicas replay too slowly to be fresh enough in time',
    advice: 'Find out why the replicas lag, raise routing.freshWaitMs, or use the consistency level session.',
  },
  'floor-unknown': {
    description: 'a read that waits for the current WAL position of the primary',
    advice:
      'The router could not get the position from the primary. Look for refused connections in the log of the primary.',
  },
  'replica-behind': {
    description: 'the replica on which it began is behind',
    advice: 'Find out why the replica lags, or raise routing.freshWaitMs.',
  },
  'statement-refused': {
    description: 'a replica found a fault in the statement, and the primary gives the error',
  },
  'replica-refused': {
    description: 'a replica refused it',
    advice: "Look for the error in the replicas' logs.",
  },
  'snapshot-unprotected': {
    description: 'its snapshot could not be protected from schema changes on a replica',
    advice:
      'Raise proxy.poolSize, so that a connection to the primary is free. Qualify the names of partitioned tables that exist in many schemas. Run reports in sessions that are not pinned.',
  },
  'no-spare-replica': {
    description: 'an export, which a replica might have to cancel, because a failover needs that replica to be current',
    advice: "Add a replica, or accept that risk with SET understudy.route = 'replica'.",
  },
  'no-standby-feedback': {
    description: 'an export, which a replica would cancel after a VACUUM, because its hot_standby_feedback is off',
    advice: "Turn hot_standby_feedback on for the replicas, or ask for one with SET understudy.route = 'replica'.",
  },
  'replica-unreachable': {
    description: 'a replica could not be connected to',
    advice: 'Check that the replicas accept this role from the router, and that they have free connections.',
  },
  'replica-lacks-role': {
    description: 'a replica has not replayed yet what a login finds on the primary',
    advice: 'This ends when the replicas have replayed the latest changes of roles and databases.',
  },
  'replica-clocks-behind': {
    description: 'asks for the time, and the clocks of replicas are behind',
    advice: 'Synchronize the clocks of the machines.',
  },
  'catalog-stale': {
    description: 'the router is still reading the catalog of a database that is new to it or has just changed',
    advice: 'This ends by itself. Avoid DDL on anything but plain tables in regular requests.',
  },
  'settings-refused': {
    description: 'replicas do not take the settings of the session',
    advice: "Look for the error in the replicas' logs, and set that setting only for the transactions that need it.",
  },
  'serializable-default': {
    description: 'replicas cannot be read at isolation level serializable',
    advice: 'Set serializable for the transactions that need it, not in default_transaction_isolation.',
  },
  'session-pinned': {
    description: 'the session has state on the primary that reads can see',
    advice: 'Drop temporary tables after use, or give such work its own connections.',
  },
  'incomplete-request': {
    description: 'more may follow in its transaction',
    advice: 'The driver sends Flush instead of Sync after the statement. Use a read-only transaction.',
  },
  'in-transaction': {
    description: 'in a transaction',
    advice: 'An earlier statement opened the transaction on the primary. Read before that statement.',
  },
  'transaction-has-written': {
    description: 'the transaction has written',
    advice: 'Only the primary has the uncommitted rows. Read before the first write, or after the commit.',
  },
  'transaction-isolation': {
    description: 'the transaction is REPEATABLE READ or SERIALIZABLE, and no replica can run it',
    advice: 'Use READ COMMITTED.',
  },
  'transaction-snapshot': {
    description: 'read-only REPEATABLE READ transactions run on the primary by default',
    advice:
      'If the application retries after 40001, set routing.readsInTransactions to all, or understudy.route to replica.',
  },
  'transaction-needed-primary': {
    description: 'a REPEATABLE READ transaction with the same first statement has needed the primary in the last hour',
    advice: 'Put the hint understudy:primary on the BEGIN of the transactions that need the primary.',
  },
  'transaction-will-write': {
    description: 'a write usually follows this quick read, or an earlier savepoint or setting of its transaction',
    advice:
      'Nothing: a replica would save the primary little. A transaction that begins with BEGIN READ ONLY is exempt.',
  },
  'transaction-reads-off': {
    description: 'reads in transactions are turned off',
    advice: 'Set routing.readsInTransactions to replicas, or begin the transaction with BEGIN READ ONLY.',
  },
  'transaction-portal': {
    description: 'the driver may fetch more rows later in the transaction',
    advice: 'Raise the fetch size above the number of rows.',
  },
  'transaction-time': {
    description: 'the transaction uses now()',
    advice: 'Pass the time as a parameter, or run the read outside the transaction.',
  },

  'primary-unconfirmed': { description: 'waits until a synchronous standby has caught up with the new primary' },
  'primary-draining': { description: 'waits for the switchover to end' },
  'primary-absent': { description: 'waits until there is a primary' },
  'standby-cluster': { description: 'needs the primary, but this is a standby cluster: the primary is in its source' },
  'standby-level': {
    description: 'a read that must see the newest commits, but this is a standby cluster: they are made in its source',
  },
} as const;

const DEFINITIONS: Readonly<Partial<Record<RouteReasonCode, RouteReasonDefinition>>> = ROUTE_REASONS;

/** A code from a fixed list, so it can be the label of a metric. */
export type RouteReasonCode = keyof typeof ROUTE_REASONS | ClassificationReasonCode;

/**
 * Why a statement was routed the way it was. `detail` names the object, member or error concerned, or is empty. A
 * statement's `ClassificationReason` is a route reason too.
 */
export interface RouteReason {
  readonly code: RouteReasonCode;
  readonly detail: string;
}

export const routeReason = (code: RouteReasonCode, detail = ''): RouteReason => ({ code, detail });

/** Returns true if the reason is a statement's classification, as opposed to the state of a session or the cluster. */
export const isClassificationCode = (code: RouteReasonCode): code is ClassificationReasonCode =>
  !(code in ROUTE_REASONS);

/** The reasons for which a read uses the primary only because that is quicker, or because of a passing condition. */
const AVOIDABLE_REASONS: ReadonlySet<RouteReasonCode> = new Set([
  'primary-takes-reads',
  'cheaper-on-primary',
  'primary-trial',
  'usage-turn',
  'no-replica',
  'replicas-stale',
  'replicas-late',
  'replica-behind',
  'floor-unknown',
  'replica-unreachable',
  'replica-lacks-role',
  'statement-refused',
  'catalog-stale',
  'function-unknown',
  'relation-unknown',
  'transaction-snapshot',
  'transaction-will-write',
  'primary-unconfirmed',
  'primary-draining',
  'primary-absent',
]);

/** True if a read that goes to the primary for this reason is worth routing again when the primary does not answer. */
export const isAvoidableReason = ({ code }: RouteReason): boolean => AVOIDABLE_REASONS.has(code);

/** True if the read has gone to a replica that may lack acknowledged commits. */
export const isUnprovenRead = ({ code }: RouteReason): boolean => code === 'may-be-stale';

/** True if the reason describes one statement's text, and so cannot explain the route of another. */
export const isReasonOfText = ({ code }: RouteReason): boolean => isClassificationCode(code);

const REVIEW_FUNCTION = 'If the function changes nothing, list it in routing.allowFunctions.';
const REVIEW_DEFINITION =
  'Remove the dependency from the definition. A function that changes nothing can be listed in routing.allowFunctions.';
const SPLIT_READ = 'Only the primary has the answer. Ask for it in a separate statement, and less often.';

/** The advice for the classifications that keep a read on the primary. */
const CLASSIFICATION_ADVICE: Readonly<Partial<Record<RouteReasonCode, string>>> = {
  'function-of-session': SPLIT_READ,
  'function-of-server': 'If any server may answer, begin the statement with /* understudy:replica */.',
  'function-of-primary': SPLIT_READ,
  'function-volatile': REVIEW_FUNCTION,
  'function-leads': REVIEW_DEFINITION,
  'function-unknown': `This ends when the router has read the function's definition. ${REVIEW_FUNCTION}`,
  'function-denied': 'Remove the function from routing.denyFunctions if a replica may run it.',
  'relation-of-server': 'If any server may answer, begin the statement with /* understudy:replica */.',
  'relation-of-session': SPLIT_READ,
  'relation-of-primary': 'Replicas cannot read sequences, or unlogged or foreign tables. Use an ordinary table.',
  'relation-leads': REVIEW_DEFINITION,
  'relation-unknown':
    'This ends by itself once the router has looked the relation up, unless it is temporary or missing.',
  'operator-leads': REVIEW_DEFINITION,
  'type-leads': REVIEW_DEFINITION,
  'cast-leads': REVIEW_DEFINITION,
  cursor: 'Declare the cursor in a read-only REPEATABLE READ transaction without WITH HOLD.',
  'parser-failed': 'This ends with the next use of the statement. See `understudy events`.',
  'hint-primary': 'Remove the comment where it is not needed: strong reads are as fresh on a replica.',
};

/** Returns what to change so that reads with this reason run on replicas, or '' if the reason is not about that. */
export const getRouteAdvice = (code: RouteReasonCode): string =>
  DEFINITIONS[code]?.advice ?? CLASSIFICATION_ADVICE[code] ?? '';

/** Returns the codes of the reasons for which a read may run on the primary. */
export const listPrimaryReadReasons = (): readonly RouteReasonCode[] =>
  ([...Object.keys(ROUTE_REASONS), ...Object.keys(CLASSIFICATION_ADVICE)] as RouteReasonCode[]).filter(
    code => getRouteAdvice(code) !== '',
  );

/** Returns the user-facing description of a reason, followed by its detail. Another version's code describes itself. */
export function describeRouteReason({ code, detail }: RouteReason): string {
  if (isClassificationCode(code)) return describeClassificationReason({ code, detail }) ?? code;
  const { description } = ROUTE_REASONS[code];
  return detail === '' ? description : `${description}: ${detail}`;
}
