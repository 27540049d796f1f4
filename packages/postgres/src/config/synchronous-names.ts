// Models, renders and parses the values of synchronous_standby_names that Understudy uses.

import type { WalSender } from '@understudy/core/cluster';
import { NONEXISTENT_STANDBY, parseSynchronousStandbyNames } from '@understudy/core/failover';

/**
 * The standbys whose acknowledgement a commit waits for.
 *
 * Every server starts as `blocked`: commits wait for a standby that does not exist. The server stays blocked until the
 * cluster's quorum rule (which standbys must acknowledge a commit, and how many) is applied.
 *
 * Starting with an empty list would be unsafe, because commits would not wait at all in two situations: after a
 * promotion, and between the postmaster's start and the checkpointer's first reading of the configuration
 * (SyncRepWaitForLSN in syncrep.c skips the wait until sync_standbys_defined is set).
 */
export type SynchronousStandbyNames =
  | { readonly kind: 'blocked' }
  /** `ANY acks (names)`, where the names are application_names such as n2_t7. */
  | { readonly kind: 'quorum'; readonly acks: number; readonly names: readonly string[] }
  /** Commits do not wait. Used only when the quorum rule requires no acknowledgements. */
  | { readonly kind: 'none' };

const APPLICATION_NAME = /^[a-z][a-z0-9_]{0,62}$/;

/**
 * Returns the value for synchronous_standby_names. Throws RangeError on a name or count that PostgreSQL could interpret
 * differently.
 */
export function renderSynchronousStandbyNames(names: SynchronousStandbyNames): string {
  switch (names.kind) {
    case 'blocked':
      return `ANY 1 (${NONEXISTENT_STANDBY})`;
    case 'none':
      return '';
    case 'quorum': {
      if (!Number.isInteger(names.acks) || names.acks < 1 || names.acks > names.names.length) {
        throw new RangeError(`acks ${names.acks} with ${names.names.length} names`);
      }
      const invalid = names.names.find(name => !APPLICATION_NAME.test(name));
      if (invalid !== undefined) throw new RangeError(`not an application_name of ours: ${JSON.stringify(invalid)}`);
      return `ANY ${names.acks} (${names.names.join(', ')})`;
    }
    default:
      return names satisfies never;
  }
}

/** The inverse of `renderSynchronousStandbyNames`. Throws RangeError if Understudy did not write the value. */
export function toSynchronousStandbyNames(value: string): SynchronousStandbyNames {
  const quorum = parseSynchronousStandbyNames(value);
  if (quorum === null) throw new RangeError(`not synchronous names of ours: ${JSON.stringify(value)}`);
  if (quorum.acks === 0) return { kind: 'none' };
  return quorum.names.join() === NONEXISTENT_STANDBY ? { kind: 'blocked' } : { kind: 'quorum', ...quorum };
}

/** The columns of pg_stat_replication that concern synchronous replication, for one walsender. */
export type WalSenderSyncRow = Pick<WalSender, 'applicationName' | 'state' | 'syncPriority'>;

/**
 * Returns true if every walsender that could unblock a waiting commit has loaded `value` as its
 * synchronous_standby_names. Each walsender reloads its configuration separately, and uses the old value until then.
 * The check relies on sync_priority, which is above 0 only if the walsender's standby is listed in the value that the
 * walsender has loaded.
 */
export function haveWalSendersLoadedStandbyNames(value: string, senders: readonly WalSenderSyncRow[]): boolean {
  const names = parseSynchronousStandbyNames(value)?.names;
  if (names === undefined) return false;
  return senders
    .filter(sender => sender.state === 'streaming' || sender.state === 'catchup')
    .every(sender => sender.syncPriority > 0 === names.includes(sender.applicationName));
}
