// Runs pg_upgrade between two data directories, and prepares the new directory before and after it.

import { spawn } from 'node:child_process';
import { join } from 'node:path';
import { formatLsn, getInternalSessionSettings } from '@understudy/core/cluster';
import { timelineHistoryFileName, toHex8 } from '@understudy/core/wal';
import {
  postgresEnvironment,
  readIfExists,
  runCommand,
  spawnOptionsForAccount,
  withTemporaryDirectory,
  writeFileAtomically,
} from '@understudy/os';
import { type Endpoint } from '../client/connection.ts';
import { formatSessionOptions } from '../client/conninfo.ts';
import { copyMemberConfiguration } from '../config/member-configuration.ts';
import type { ServerSpec } from '../config/spec.ts';
import { readControlFile } from '../formats/control-file.ts';
import { reservePromotionTimeline } from '../formats/timeline-files.ts';
import { runSingleUser } from '../instance/single-user.ts';
import { writeIsolatedServerSettings } from './create.ts';

const INITDB_TIMEOUT_MS = 120_000;
const PG_UPGRADE_TIMEOUT_MS = 24 * 3_600_000;
const OUTPUT_LIMIT_CHARS = 4000;
/** The port only names a socket in a private directory. */
const PRIVATE_PORT = 50_432;
const PARALLEL_JOBS = 4;

/** The properties that pg_upgrade requires to be the same in both data directories. */
export interface DataDirectoryFormat {
  /** The name of the bootstrap superuser (OID 10). */
  readonly installUser: string;
  readonly hasChecksums: boolean;
  readonly walSegmentMb: number;
  /** The encoding and the locale of template0. */
  readonly encoding: string;
  readonly collate: string;
  readonly ctype: string;
}

/** Creates the empty data directory that pg_upgrade fills. Throws an Error with initdb's message. */
export async function initializeUpgradeTarget(
  { account, provider, paths }: ServerSpec,
  format: DataDirectoryFormat,
): Promise<void> {
  const withoutChecksums = provider.version.major >= 18 ? ['--no-data-checksums'] : [];
  const args = [
    `--pgdata=${paths.dataDirectory}`,
    `--username=${format.installUser}`,
    `--wal-segsize=${format.walSegmentMb}`,
    `--encoding=${format.encoding}`,
    `--lc-collate=${format.collate}`,
    `--lc-ctype=${format.ctype}`,
    ...(format.hasChecksums ? ['--data-checksums'] : withoutChecksums),
    // pg_upgrade syncs the directory when it has finished.
    '--no-sync',
  ];
  const { exitCode, stderr } = await runCommand(account, provider.initdb, args, { timeoutMs: INITDB_TIMEOUT_MS });
  if (exitCode !== 0) throw new Error(`initdb failed: ${stderr.trim()}`);
}

/** Copies the configuration and the certificates, which pg_upgrade leaves behind. Throws if a setting is rejected. */
export async function copyConfigurationToTarget(target: ServerSpec, oldDataDirectory: string): Promise<void> {
  const { account, provider } = target;
  const { dataDirectory } = target.paths;
  await copyMemberConfiguration(account, oldDataDirectory, dataDirectory);
  await writeIsolatedServerSettings(target, dataDirectory);
  const args = ['-C', 'port', '-D', dataDirectory];
  const { exitCode, stderr } = await runCommand(account, provider.postgres, args, { timeoutMs: INITDB_TIMEOUT_MS });
  if (exitCode === 0) return;
  const messages = [...stderr.matchAll(/(?:LOG|FATAL): {2}(?!skipping missing)(.*)/g)]
    .map(match => match[1])
    .join('; ');
  const reason = (messages || stderr.trim()).replaceAll(`${dataDirectory}/`, '');
  throw new Error(`PostgreSQL ${provider.version.major} rejects the settings: ${reason}`);
}

export interface PgUpgradeOptions {
  readonly target: ServerSpec;
  /** The old version's programs. */
  readonly old: ServerSpec['provider'];
  /** With hard links, the old directory is unusable once the new version has served clients. */
  readonly links: boolean;
  readonly oldDataDirectory: string;
  readonly installUser: string;
  /** Set to only check the running old server. Without it, that server must have been shut down cleanly. */
  readonly check?: { readonly port: number; readonly password: string };
  readonly signal: AbortSignal;
}

/**
 * Runs pg_upgrade. Throws an Error with its output. A server that it has started may still run after a failure.
 */
export async function runPgUpgrade(options: PgUpgradeOptions): Promise<void> {
  const { target, check } = options;
  const { account, paths, provider } = target;
  await withPrivateSocket(account, async (socketDirectory, serverOptions) => {
    const args = [
      `--old-bindir=${options.old.binDirectory}`,
      `--old-datadir=${options.oldDataDirectory}`,
      `--old-port=${check?.port ?? PRIVATE_PORT}`,
      `--old-options=${serverOptions.join(' ')}`,
      `--new-bindir=${provider.binDirectory}`,
      `--new-datadir=${paths.dataDirectory}`,
      `--new-port=${check?.port === PRIVATE_PORT ? PRIVATE_PORT + 1 : PRIVATE_PORT}`,
      `--new-options=${serverOptions.join(' ')} -c archive_mode=off`,
      `--username=${options.installUser}`,
      `--socketdir=${socketDirectory}`,
      ...(options.links ? ['--link'] : []),
      check ? '--check' : `--jobs=${PARALLEL_JOBS}`,
    ];
    const { isSuccess, output } = await runUntilParentExits(join(provider.binDirectory, 'pg_upgrade'), args, options);
    if (!isSuccess) throw new Error(`pg_upgrade failed:\n${await describeFailure(output, target)}`);
  });
}

/** Calls `use` with a directory for a temporary server's socket, and the options that let the account log in there. */
export async function withPrivateSocket<T>(
  account: ServerSpec['account'],
  use: (socketDirectory: string, serverOptions: readonly string[]) => Promise<T>,
): Promise<T> {
  // A socket's path is limited to about 100 bytes. Only the account can enter this directory, so `trust` is safe.
  return await withTemporaryDirectory(account, '/tmp/understudy-upgrade-', async socketDirectory => {
    const hbaFile = join(socketDirectory, 'hba.conf');
    await writeFileAtomically(account, hbaFile, 'local all all trust\n');
    const serverOptions = [
      `hba_file=${hbaFile}`,
      'synchronous_standby_names=',
      'logging_collector=off',
      'log_destination=stderr',
    ].flatMap(setting => ['-c', setting]);
    return await use(socketDirectory, serverOptions);
  });
}

/**
 * The shell kills the program and its children when descriptor 3 closes. A pg_upgrade that outlived a killed supervisor
 * could otherwise start a server in a directory that the next supervisor uses.
 */
const KILL_WITH_PARENT_SCRIPT = '(read line <&3; kill -9 0) >/dev/null 2>&1 & exec "$@" 3<&-';

function runUntilParentExits(
  program: string,
  args: readonly string[],
  { target, old, check, signal }: PgUpgradeOptions,
): Promise<{ readonly isSuccess: boolean; readonly output: string }> {
  return new Promise((resolve, reject) => {
    const child = spawn('/bin/sh', ['-c', KILL_WITH_PARENT_SCRIPT, 'sh', program, ...args], {
      ...spawnOptionsForAccount(target.account),
      cwd: target.paths.memberDirectory,
      env: {
        ...postgresEnvironment(),
        PGOPTIONS: formatSessionOptions(getInternalSessionSettings(old.version.major)),
        ...(check && { PGPASSWORD: check.password }),
      },
      stdio: ['ignore', 'pipe', 'pipe', 'pipe'],
      detached: true,
      timeout: PG_UPGRADE_TIMEOUT_MS,
      signal,
    });
    let output = '';
    for (const stream of [child.stdout, child.stderr])
      stream?.setEncoding('utf8').on('data', (text: string) => {
        output = (output + text).slice(-OUTPUT_LIMIT_CHARS);
      });
    child.once('error', error => (child.pid === undefined ? reject(error) : undefined));
    child.once('exit', () => child.stdio[3]?.destroy());
    child.once('close', exitCode => resolve({ isSuccess: exitCode === 0, output }));
  });
}

const UNHELPFUL_LINE = /^$|^-+$| ok$|^Performing |^Failure, exiting|must re-initdb|^new cluster before continuing/;

/** Leaves out the checks that passed, and adds the reports that the output refers to, since those will be deleted. */
async function describeFailure(output: string, { account, paths }: ServerSpec): Promise<string> {
  const lines = output.split('\n').filter(line => !UNHELPFUL_LINE.test(line.trim()));
  const files = new Set([...output.matchAll(/pg_upgrade_output\.d\/\S+\.(?:txt|log)/g)].map(match => match[0]));
  for (const file of files) {
    const args = [
      '-E',
      '-m',
      '20',
      file.endsWith('.log') ? 'ERROR|FATAL|error:' : '.',
      join(paths.dataDirectory, file),
    ];
    lines.push((await runCommand(account, 'grep', args, { timeoutMs: INITDB_TIMEOUT_MS })).stdout.trim());
  }
  return lines.join('\n');
}

/** The statements that restore what pg_upgrade leaves out, for the whole server and by database. */
export interface UndumpedState {
  readonly server: readonly string[];
  readonly databases: ReadonlyMap<string, readonly string[]>;
}

/**
 * Fills the target from the cleanly stopped old directory, and returns its system identifier. The new data is on
 * `timeline`, whose history continues the old one, so that routers find their sessions' commits in it. A promotion
 * would change the timeline too, but any recovery empties the unlogged tables. Throws like `runPgUpgrade`.
 */
export async function convertDataDirectory(
  options: PgUpgradeOptions,
  timeline: number,
  undumped: UndumpedState,
): Promise<string> {
  const { target, oldDataDirectory } = options;
  const oldTimeline = (await readControlFile(oldDataDirectory)).timeline;
  const oldHistory = await readIfExists(join(oldDataDirectory, 'pg_wal', timelineHistoryFileName(oldTimeline)));
  // The configuration may have changed since the check.
  await copyConfigurationToTarget(target, oldDataDirectory);
  await runPgUpgrade(options);
  const { account, provider } = target;
  const directory = target.paths.dataDirectory;
  // The name is a minimum. pg_resetwal takes its timeline, and continues after the last existing segment.
  const args = ['-l', `${toHex8(timeline)}${toHex8(0)}${toHex8(1)}`, directory];
  const program = join(provider.binDirectory, 'pg_resetwal');
  const { exitCode, stderr } = await runCommand(account, program, args, { timeoutMs: INITDB_TIMEOUT_MS });
  if (exitCode !== 0) throw new Error(`pg_resetwal failed: ${stderr.trim()}`);
  const { checkpointLsn, systemId } = await readControlFile(directory);
  await reservePromotionTimeline(account, directory, 1, timeline);
  const historyFile = join(directory, 'pg_wal', timelineHistoryFileName(timeline));
  await writeFileAtomically(
    account,
    historyFile,
    `${oldHistory}${oldTimeline}\t${formatLsn(checkpointLsn)}\tupgraded\n`,
  );
  // pg_resetwal leaves wal_level = minimal in pg_control, with which the server could not start as a standby.
  await runSingleUser({ account, provider, directory, statements: undumped.server });
  for (const [database, statements] of undumped.databases)
    if (statements.length > 0) await runSingleUser({ account, provider, directory, statements, databases: [database] });
  return systemId;
}

/** pg_upgrade keeps no planner statistics before PostgreSQL 18, and no extended statistics in 18. Throws an Error. */
export async function analyzeUpgradedData(
  { account, provider }: Pick<ServerSpec, 'account' | 'provider'>,
  { host, port, user, password }: Endpoint,
  signal: AbortSignal,
): Promise<void> {
  const { major } = provider.version;
  const args = ['--all', '--analyze-in-stages', ...(major >= 18 ? ['--missing-stats-only'] : [])];
  const login = { PGHOST: host, PGPORT: String(port), PGUSER: user, PGPASSWORD: password };
  const env = { ...login, PGOPTIONS: formatSessionOptions(getInternalSessionSettings(major)) };
  const options = { timeoutMs: PG_UPGRADE_TIMEOUT_MS, signal, env };
  const { exitCode, stderr } = await runCommand(account, join(provider.binDirectory, 'vacuumdb'), args, options);
  if (exitCode !== 0) throw new Error(`vacuumdb failed: ${stderr.trim()}`);
}
