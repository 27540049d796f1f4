// Names the outside users of the cluster's WAL. pg_upgrade drops physical slots and changes the system identifier, so
// none of them continues by itself.

import { parseAnyApplicationName, standbyClusterSlotName } from '@understudy/core/cluster';
import { MANAGED_SLOT_PREFIX, type UpgradingState } from '@understudy/core/failover';
import { type Endpoint, queryOnce } from '@understudy/postgres/client';
import { OWN_ARCHIVER_SQL } from '@understudy/postgres/instance';

const QUERY_TIMEOUT_MS = 30_000;

/** The text of archive_command is left out, because it may hold a password. */
const CONSUMERS_SQL = `SELECT 'slot' AS kind, slot_name::text AS name FROM pg_replication_slots
    WHERE slot_type = 'physical' AND NOT temporary
  UNION SELECT 'stream', coalesce(nullif(application_name, ''), usename) FROM pg_stat_replication r
    WHERE state IN ('catchup', 'streaming')
      AND NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = r.pid AND NOT temporary)
  UNION SELECT 'archiver', name FROM (${OWN_ARCHIVER_SQL}) AS archivers`;

/** Asks every member with the login of `primary`. Returns a warning with the next step for each kind of consumer. */
export async function describeWalConsumers(
  { members, upgrade }: UpgradingState,
  primary: Endpoint,
): Promise<readonly string[]> {
  const results = await Promise.all(
    Object.values(members).map(({ host, port }) =>
      queryOnce<'name'>({ ...primary, host, port }, { timeoutMs: QUERY_TIMEOUT_MS }, CONSUMERS_SQL),
    ),
  );
  const rows = results.flat(2).filter(({ name }) => !name.startsWith(MANAGED_SLOT_PREFIX));
  const list = (kind: string, matches: (name: string) => boolean = () => true): string =>
    [...new Set(rows.flatMap(row => (row['kind'] === kind ? row.name : [])))].filter(matches).sort().join(', ');
  const isStandbyCluster = (name: string): boolean => name.startsWith(standbyClusterSlotName(''));
  const standbys = list('slot', isStandbyCluster);
  const slots = list('slot', name => !isStandbyCluster(name));
  const streams = list('stream', name => parseAnyApplicationName(name) === null);
  const archivers = list('archiver');
  const { to } = upgrade;
  const restart = `A standby server then needs a new copy. A backup tool, such as pg_receivewal or Barman, needs the programs of PostgreSQL ${to}, a new directory and a new base backup.`;
  return [
    standbys &&
      `A standby cluster cannot follow the upgrade, which drops its slot (${standbys}). Afterwards, run \`understudy cluster upgrade --data STANDBY --postgres ${to}\` on each standby cluster, which copies this one again.`,
    slots && `The upgrade drops these physical replication slots: ${slots}. Create them again afterwards. ${restart}`,
    streams && `These clients stream WAL, and cannot follow the upgrade: ${streams}. ${restart}`,
    archivers &&
      `The backup tool in ${archivers} will get the WAL of a new system, which its backups cannot replay. After the upgrade, give it a new location (for pgBackRest, run stanza-upgrade), and take a full backup.`,
  ].filter(warning => warning !== '');
}
