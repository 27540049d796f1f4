// The first step of a major upgrade, which runs while the cluster serves clients: finds the programs, creates the new
// version's empty data directory, and checks that the data can be moved into it.

import { join } from 'node:path';
import { type ClusterState, type PostgresSettings, type Settings } from '@understudy/core/cluster';
import { listUpgradeBlockers } from '@understudy/core/failover';
import { chownToAccount, isAccessible, restrictPermissions } from '@understudy/os';
import { type Endpoint, type QueryRow, superuserLoginWithFallbacks, withConnection } from '@understudy/postgres/client';
import {
  copyConfigurationToTarget,
  type DataDirectoryFormat,
  initializeUpgradeTarget,
  runPgUpgrade,
} from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import { ensureTraversableDirectory, type MarkerFileContent, requireDiskSpace } from '../../cluster-dir/directory.ts';
import { listDirectoriesOnOtherDisks, measureLinkedWal } from '../../cluster-dir/other-disks.ts';
import { type ClusterPaths, memberDirectory } from '../../cluster-dir/paths.ts';
import type { ProgressListener } from '../../cluster-dir/progress.ts';
import { readSecrets } from '../../cluster-dir/secrets.ts';
import {
  binarySettingsFromMarker,
  describeBinariesForMarker,
  type FoundInstallation,
  findOrInstallPostgres,
  listBinarySources,
} from '../binaries.ts';
import { requireCompatibleInstallation } from '../import-checks.ts';
import { buildTargetSpec, type UpgradeRecord } from './record.ts';

const QUERY_TIMEOUT_MS = 600_000;

export interface UpgradeRequest extends Pick<Settings, 'provider' | 'binDir'> {
  readonly paths: ClusterPaths;
  readonly marker: MarkerFileContent;
  readonly state: ClusterState;
  readonly major: number;
  /** The settings under `postgres:` in the configuration. */
  readonly operatorSettings: PostgresSettings;
  /** The bootstrap superuser's password, if it is not the generated one. */
  readonly password: string | undefined;
  readonly progress: ProgressListener;
  readonly signal: AbortSignal;
}

export interface CheckedUpgrade {
  readonly record: UpgradeRecord;
  readonly dataBytes: number;
  readonly warnings: readonly string[];
}

/** Throws an error that says what prevents the upgrade. The caller must discard the staging directory. */
export async function checkUpgrade(request: UpgradeRequest): Promise<CheckedUpgrade> {
  const { paths, marker, state, major, signal } = request;
  const member = state.rule!.primary;
  const endpoint = await primaryEndpoint(paths, state);
  await requireNothingLeftBehind(paths, state);
  const { format, dataBytes } = await inspectPrimary(endpoint);
  const memberCount = Object.keys(state.members).length;
  await requireDiskSpace(paths.root, memberCount, dataBytes + (await measureLinkedWal(paths)) / memberCount);
  const installation = await findInstallationWithTools(request, major);
  const old =
    marker.provider === 'embedded'
      ? await findInstallationWithTools({ ...request, provider: 'auto', binDir: null }, marker.major)
      : await findOrInstallPostgres(binarySettingsFromMarker(marker));
  // pg_upgrade keeps the indexes, but not the versions of the system's collations, so PostgreSQL would never warn.
  const { operatorSettings } = request;
  const options = { ...installation, operatorSettings, signal, method: 'major-upgrade' } as const;
  const warnings = await requireCompatibleInstallation(endpoint, options, () => undefined, Error);
  const target = await buildTargetSpec(paths, member, installation, operatorSettings);
  await ensureTraversableDirectory(target.paths.memberDirectory);
  await restrictPermissions(target.paths.memberDirectory, 0o700);
  await chownToAccount(target.account, target.paths.memberDirectory);
  await initializeUpgradeTarget(target, format);
  const oldDataDirectory = memberPaths(memberDirectory(paths, member)).dataDirectory;
  await copyConfigurationToTarget(target, oldDataDirectory);
  const programs = { oldBinDirectory: old.provider.binDirectory, installUser: format.installUser };
  const check = { port: endpoint.port, password: request.password ?? target.credentials.superuser };
  await runPgUpgrade({ ...programs, target, oldMajor: marker.major, oldDataDirectory, check, signal }).catch(
    (error: Error) => {
      if (!error.message.includes('password authentication failed')) throw error;
      throw new Error(`pg_upgrade must log in as ${format.installUser}; put that role's password into PGPASSWORD`);
    },
  );
  const from = { provider: marker.provider, binDir: marker.binDir, major: marker.major };
  const to = describeBinariesForMarker(installation);
  return { record: { step: 'check', member, from, to, ...programs }, dataBytes, warnings };
}

/** Throws an error that names the parts of the running cluster that the upgraded one would lack. */
export async function requireNothingLeftBehind(paths: ClusterPaths, state: ClusterState): Promise<void> {
  const list = async (sql: string): Promise<readonly string[]> => queryColumn(await primaryEndpoint(paths, state), sql);
  const blockers = listUpgradeBlockers({
    logicalSlots: await list("SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'"),
    subscriptions: await list('SELECT subname FROM pg_subscription'),
    tablespaces: await list("SELECT spcname FROM pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global')"),
    mountPoints: (await listDirectoriesOnOtherDisks(paths)).flatMap(({ path, linkTarget }) =>
      linkTarget === null ? path : [],
    ),
  });
  if (blockers.length > 0) throw new Error(blockers.join('; '));
}

/** Returns the agent role's login to the primary. */
export async function primaryEndpoint(paths: ClusterPaths, { rule, members }: ClusterState): Promise<Endpoint> {
  const { host, port } = members[rule!.primary]!;
  return { host, port, protocol: 'sql', ...superuserLoginWithFallbacks(await readSecrets(paths.secrets)) };
}

/** Runs one statement, and returns its rows. */
export async function queryRows(endpoint: Endpoint, sql: string): Promise<readonly QueryRow[]> {
  return (await withConnection(endpoint, { timeoutMs: QUERY_TIMEOUT_MS }, server => server.query(sql)))[0] ?? [];
}

/** Returns an installation that has pg_upgrade and its helper programs. The cluster's own source is tried first. */
async function findInstallationWithTools(
  { provider, binDir, marker, progress }: UpgradeRequest,
  major: number,
): Promise<FoundInstallation> {
  const sources = (await listBinarySources({ provider, binDir, postgresMajor: major }))
    .filter(source => source !== 'embedded')
    .toSorted((a, b) => Number(b === marker.provider) - Number(a === marker.provider));
  const problems = ['the npm build lacks them'];
  for (const source of sources) {
    try {
      const found = await findOrInstallPostgres({ provider: source, binDir, postgresMajor: major }, progress);
      const { binDirectory, version } = found.provider;
      if (version.major === major && (await isAccessible(join(binDirectory, 'pg_upgrade')))) return found;
      problems.push(`${binDirectory} has ${version.major === major ? 'no pg_upgrade' : `PostgreSQL ${version.text}`}`);
    } catch (error) {
      problems.push((error as Error).message.replace(/\.$/, ''));
    }
  }
  throw new Error(
    `pg_upgrade needs all programs of PostgreSQL ${major} (${problems.join('; ')}). Install your system's package of that version, or micromamba`,
  );
}

interface InspectedPrimary {
  readonly format: DataDirectoryFormat;
  readonly dataBytes: number;
}

const FORMAT_SQL = `SELECT json_build_object('installUser', pg_get_userbyid(10),
    'hasChecksums', current_setting('data_checksums')::bool,
    'walSegmentMb', pg_size_bytes(current_setting('wal_segment_size')) / 1048576,
    'encoding', pg_encoding_to_char(encoding), 'collate', datcollate, 'ctype', datctype) AS format,
    (SELECT sum(pg_database_size(oid)) FROM pg_database) AS bytes
  FROM pg_database WHERE datname = 'template0'`;

async function inspectPrimary(endpoint: Endpoint): Promise<InspectedPrimary> {
  const [row] = await queryRows(endpoint, FORMAT_SQL);
  return {
    format: JSON.parse(row!['format']!) as DataDirectoryFormat,
    dataBytes: Number(row!['bytes']),
  };
}

async function queryColumn(endpoint: Endpoint, sql: string): Promise<readonly string[]> {
  return (await queryRows(endpoint, sql)).map(row => Object.values(row)[0]!);
}
