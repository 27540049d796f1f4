// Creates the data directory of a new cluster: runs initdb, and adds Understudy's roles, database and configuration.

import { randomBytes } from 'node:crypto';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { AGENT_DATABASE, AGENT_ROLE, type Credentials, deriveAgentLogin, ROUTER_ROLE } from '../client/credentials.ts';
import { REPLICATION_ROLE, type ServerSettings } from '../config/settings.ts';
import { installSettingsFiles } from '../config/settings-files.ts';
import { hasLocale } from '../config/validate.ts';
import type { MemberPaths } from '../formats/layout.ts';
import type { PostgresProvider } from '../install/provider.ts';
import {
  AGENT_DATABASE_SETUP_STATEMENTS,
  createScramVerifier,
  managedSchemaStatements,
} from '../instance/managed-roles.ts';
import { quotePasswordLiteral, runSingleUser } from '../instance/single-user.ts';
import type { OsAccount } from '../os/account.ts';
import { runCommand } from '../os/command.ts';
import { PostgresError } from '../os/errors.ts';
import { writeFileAtomically } from '../os/files.ts';
import { createDataDirectoryAtomically, writeIsolatedServerSettings } from './create.ts';

const INITDB_TIMEOUT_MS = 120_000;

export interface InitdbOptions {
  readonly provider: PostgresProvider;
  readonly account: OsAccount | null;
  readonly paths: MemberPaths;
  readonly settings: ServerSettings;
  readonly credentials: Credentials;
  readonly signal?: AbortSignal;
}

/**
 * Creates a new database cluster with checksums, UTF-8, SCRAM for every connection, and Understudy's roles and
 * settings. The work is done in a staging directory that is renamed into place at the end. The roles are created in
 * single-user mode, so no client can connect meanwhile. Throws `data-directory-foreign` (if the directory already
 * exists), `initdb-failed` or `disk-full`.
 */
export async function initializeDataDirectory(options: InitdbOptions): Promise<void> {
  const { account, settings } = options;
  await createDataDirectoryAtomically(options, async staging => {
    await runInitdb(options, staging);
    await createRoles(options, staging);
    await installSettingsFiles(account, staging, settings.tlsDirectory === null ? 'password' : 'certificate');
    await writeIsolatedServerSettings(options, staging);
  });
}

/**
 * The WAL segment size. It is smaller than the default of 16 MB to speed up failover. Before a new primary can
 * acknowledge its first commit, the promotion copies one segment (XLogInitNewTimeline in xlog.c) and each replica
 * creates one (XLogFileInit). Every clone also has to transfer one or two segments.
 */
const WAL_SEGMENT_MB = 4;

async function runInitdb(options: InitdbOptions, directory: string): Promise<void> {
  const { account, credentials, paths, provider } = options;
  const passwordFile = join(paths.memberDirectory, `initdb-${randomBytes(4).toString('hex')}.tmp`);
  await writeFileAtomically(account, passwordFile, `${credentials.superuser}\n`);
  try {
    const result = await runCommand(
      account,
      provider.initdb,
      [
        '-D',
        directory,
        '-U',
        credentials.superuserRole,
        `--pwfile=${passwordFile}`,
        '--auth=scram-sha-256',
        '--data-checksums',
        `--wal-segsize=${WAL_SEGMENT_MB}`,
        '--encoding=UTF8',
        '--no-instructions',
        // The directory is synced once, after Understudy's files have been added.
        '--no-sync',
        ...(await chooseLocaleOptions(options)),
      ],
      { timeoutMs: INITDB_TIMEOUT_MS, ...(options.signal ? { signal: options.signal } : {}) },
    );
    if (result.exitCode === 0) return;
    throw new PostgresError(
      /No space left on device/.test(result.stderr) ? 'disk-full' : 'initdb-failed',
      `initdb failed in ${directory}`,
      { detail: result.stderr.trim() },
    );
  } finally {
    await rm(passwordFile, { force: true });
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

async function createRoles(
  { account, credentials, provider, signal }: InitdbOptions,
  directory: string,
): Promise<void> {
  await runSingleUser({
    account,
    provider,
    directory,
    databases: ['postgres'],
    statements: roleStatements(credentials),
    ...(signal ? { signal } : {}),
  });
}

function roleStatements(credentials: Credentials): readonly string[] {
  const { replication, router } = credentials;
  const agentVerifier = createScramVerifier(deriveAgentLogin(credentials).password);
  return [
    `CREATE ROLE ${AGENT_ROLE} SUPERUSER REPLICATION LOGIN PASSWORD '${agentVerifier}'`,
    `CREATE ROLE ${REPLICATION_ROLE} LOGIN REPLICATION PASSWORD ${quotePasswordLiteral(replication)}`,
    `CREATE ROLE ${ROUTER_ROLE} LOGIN PASSWORD ${quotePasswordLiteral(router)}`,
    // Create the agent database's objects in `postgres`, use `postgres` as the template of the agent database, and then
    // drop the objects from `postgres`. That is faster than starting single-user mode a second time in the new
    // database.
    ...managedSchemaStatements(agentVerifier),
    `CREATE DATABASE ${AGENT_DATABASE} TEMPLATE postgres`,
    'DROP SCHEMA understudy CASCADE',
    // Revoke the router role's privileges in `postgres`, which would otherwise prevent dropping the role later.
    `DROP OWNED BY ${ROUTER_ROLE}`,
    ...AGENT_DATABASE_SETUP_STATEMENTS,
  ];
}
