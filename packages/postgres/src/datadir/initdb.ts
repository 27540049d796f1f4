// Creates the data directory of a new cluster: runs initdb, and adds Understudy's roles, database and configuration.

import { randomBytes } from 'node:crypto';
import { join } from 'node:path';
import { HOT_STANDBY_SETTINGS, PostgresError, type PostgresSettings, ROUTER_ROLE } from '@understudy/core/cluster';
import { runCommand } from '@understudy/os';
import { readdir, rename, rm } from '@understudy/os/fs';
import { AGENT_DATABASE, AGENT_ROLE, type Credentials, deriveAgentLogin } from '../client/credentials.ts';
import { HOT_STANDBY_DEFAULTS, REPLICATION_ROLE, type ServerSettings } from '../config/settings.ts';
import { installSettingsFiles } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { hasLocale } from '../config/validate.ts';
import { killLeftoverServer } from '../instance/fence.ts';
import {
  AGENT_DATABASE_SETUP_STATEMENTS,
  createScramVerifier,
  managedSchemaStatements,
} from '../instance/managed-roles.ts';
import { runSingleUser } from '../instance/single-user.ts';
import { createApplicationStatements } from './application-role.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from './create.ts';

const INITDB_TIMEOUT_MS = 120_000;

export interface InitdbOptions extends ServerSpec {
  readonly signal?: AbortSignal;
}

/**
 * Creates a new database cluster with checksums, UTF-8, SCRAM for every connection, and Understudy's roles and
 * settings. The work is done in a staging directory that is renamed into place at the end. The roles are created in
 * single-user mode, so no client can connect meanwhile. Throws `data-directory-foreign` (if the directory already
 * exists), `initdb-failed` or `disk-full`.
 */
export async function initializeDataDirectory(options: InitdbOptions): Promise<void> {
  await createDataDirectoryAtomically(options, staging => writeNewDataDirectory(options, staging));
}

/**
 * Like `initializeDataDirectory`, but neither atomic nor synced. It creates `directory` in the member's directory,
 * and runs `statements` as the superuser.
 */
export async function writeNewDataDirectory(
  options: InitdbOptions,
  directory: string,
  statements: readonly string[] = [],
): Promise<void> {
  const { credentials, settings } = options;
  const args = [`--username=${credentials.superuserRole}`, ...INITDB_ARGS];
  await runInitdb(options, [...args, ...(await chooseLocaleOptions(options))], directory);
  await runStatements(options, directory, 'postgres', setupStatements(options.provider.version.major));
  const ownStatements = [
    ...passwordStatements(credentials),
    ...createApplicationStatements(credentials),
    ...statements,
  ];
  await runStatements(options, directory, AGENT_DATABASE, ownStatements, controlFileSettings(settings));
  await installSettingsFiles(options, directory);
  await writeIsolatedServerSettings(options, directory);
}

/**
 * The WAL segment size. It is smaller than the default of 16 MB to speed up failover. Before a new primary can
 * acknowledge its first commit, the promotion copies one segment (XLogInitNewTimeline in xlog.c) and each replica
 * creates one (XLogFileInit). Every clone also has to transfer one or two segments.
 */
const WAL_SEGMENT_MB = 4;

const INITDB_ARGS: readonly string[] = [
  // The passwords and pg_hba.conf are added later.
  '--auth=reject',
  '--data-checksums',
  `--wal-segsize=${WAL_SEGMENT_MB}`,
  '--encoding=UTF8',
  '--no-instructions',
  // The directory is synced once, after Understudy's files have been added.
  '--no-sync',
];

const INITDB_DIRECTORY_PREFIX = 'initdb-';

/** An initdb that has outlived its parent deletes its directory when it fails, so no two runs get the same one. */
async function runInitdb(options: InitdbOptions, args: readonly string[], target: string): Promise<void> {
  const { account, paths, provider, signal } = options;
  const directory = join(paths.memberDirectory, `${INITDB_DIRECTORY_PREFIX}${randomBytes(4).toString('hex')}`);
  try {
    const result = await runCommand(account, provider.initdb, ['-D', directory, ...args], {
      timeoutMs: INITDB_TIMEOUT_MS,
      signal,
    });
    if (result.exitCode === 0) return await rename(directory, target);
    throw new PostgresError(
      /No space left on device/.test(result.stderr) ? 'disk-full' : 'initdb-failed',
      `initdb failed in ${paths.memberDirectory}`,
      { detail: result.stderr.trim() },
    );
  } finally {
    for (const name of await readdir(paths.memberDirectory)) {
      if (!name.startsWith(INITDB_DIRECTORY_PREFIX)) continue;
      await killLeftoverServer(join(paths.memberDirectory, name));
      await rm(join(paths.memberDirectory, name), { recursive: true, force: true, maxRetries: 5 });
    }
  }
}

/**
 * By default text sorts without the operating system's help, so one member's indexes are valid on another and after an
 * upgrade of the system. Letters are classified by a UTF-8 locale, because pg_trgm and text search ask LC_CTYPE, and
 * with C they ignore everything beyond ASCII. Older macOS versions lack C.UTF-8.
 */
async function chooseLocaleOptions({ provider, account, settings }: InitdbOptions): Promise<readonly string[]> {
  if (settings.locale !== null) return [`--locale=${settings.locale}`];
  const options = [
    '--locale=C',
    ...(provider.version.major >= 17 ? ['--locale-provider=builtin', '--builtin-locale=C.UTF-8'] : []),
  ];
  for (const name of ['C.UTF-8', 'en_US.UTF-8'])
    if (await hasLocale(provider, account, name)) return [...options, `--lc-ctype=${name}`];
  return options;
}

async function runStatements(
  { account, provider, signal }: InitdbOptions,
  directory: string,
  database: string,
  statements: readonly string[],
  settings: readonly string[] = [],
): Promise<void> {
  await runSingleUser({
    account,
    provider,
    directory,
    databases: [database],
    statements,
    settings: ['fsync=off', ...settings],
    signal,
  });
}

/** Creates Understudy's roles, and the database in which the remaining statements run. */
const setupStatements = (major: number): readonly string[] => [
  `CREATE ROLE ${AGENT_ROLE} SUPERUSER REPLICATION LOGIN`,
  `CREATE ROLE ${REPLICATION_ROLE} LOGIN REPLICATION`,
  `CREATE ROLE ${ROUTER_ROLE} LOGIN`,
  // By default, the whole database would also go into the WAL, which is then copied to each replica.
  `CREATE DATABASE ${AGENT_DATABASE}${major >= 15 ? ' STRATEGY file_copy' : ''}`,
  ...AGENT_DATABASE_SETUP_STATEMENTS,
];

function passwordStatements(credentials: Credentials): readonly string[] {
  const agentVerifier = createScramVerifier(deriveAgentLogin(credentials).password);
  return [
    `ALTER ROLE CURRENT_USER PASSWORD '${createScramVerifier(credentials.superuser)}'`,
    `ALTER ROLE ${AGENT_ROLE} PASSWORD '${agentVerifier}'`,
    `ALTER ROLE ${REPLICATION_ROLE} PASSWORD '${createScramVerifier(credentials.replication)}'`,
    `ALTER ROLE ${ROUTER_ROLE} PASSWORD '${createScramVerifier(credentials.router)}'`,
    ...managedSchemaStatements(agentVerifier),
  ];
}

/**
 * Returns the hot standby limits that the server will run with. PostgreSQL records them in pg_control, and a standby
 * that starts from a copy of the directory needs values that are at least as high as the recorded ones.
 */
function controlFileSettings({ operatorSettings }: ServerSettings): readonly string[] {
  const values: PostgresSettings = { ...HOT_STANDBY_DEFAULTS, ...operatorSettings };
  return HOT_STANDBY_SETTINGS.flatMap(name => (values[name] === undefined ? [] : [`${name}=${values[name]}`]));
}
