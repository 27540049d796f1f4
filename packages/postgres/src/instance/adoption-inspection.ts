// Inspects an existing, running PostgreSQL server before Understudy adopts it (takes it over in place). The adoption
// checks in the core package use the collected facts to decide whether adoption is possible.

import { connect } from 'node:net';
import { dirname, join } from 'node:path';
import type { InspectedServer } from '@understudy/core/import';
import { readFile, stat } from '@understudy/os/fs';
import type { Connection, QueryRow } from '../client/connection.ts';
import type { Credentials } from '../client/credentials.ts';
import { passwordMatchesVerifier } from './managed-roles.ts';
import { observeServer } from './observe.ts';

const INSPECTED_SETTINGS = [
  'config_file',
  'hba_file',
  'data_directory',
  'listen_addresses',
  'port',
  'unix_socket_directories',
  'wal_level',
  'hot_standby',
  'fsync',
  'synchronous_commit',
  'max_wal_senders',
  'max_replication_slots',
  'wal_log_hints',
  'data_checksums',
  'synchronous_standby_names',
  'archive_mode',
  'restore_command',
  'recovery_min_apply_delay',
  'promote_trigger_file',
  'primary_slot_name',
  'logging_collector',
  'ssl',
  'server_version',
];

const quoteList = (names: readonly string[]): string => names.map(name => `'${name}'`).join(', ');

const SETTINGS_SQL = `SELECT name, setting FROM pg_catalog.pg_settings WHERE name IN (${quoteList(INSPECTED_SETTINGS)})`;
const PATRONI_SESSIONS_SQL =
  "SELECT count(*) AS sessions FROM pg_catalog.pg_stat_activity WHERE application_name ILIKE 'patroni%'";
const WAL_SENDERS_SQL = `SELECT application_name, client_addr, state FROM pg_catalog.pg_stat_replication WHERE state IN ('streaming', 'catchup') ORDER BY 1, 2 LIMIT 100`;
/**
 * Lists configuration errors, except for two kinds:
 *
 * 1. A valid value of a setting that needs a restart. pg_file_settings reports "could not be applied" for it, as for
 *    an invalid value. Only the valid value sets pending_restart (set_config_with_handle in guc.c). If such a
 *    setting was removed from the files, the error has no file.
 * 2. An HBA rule that can never match, such as a TLS rule while TLS is off. PostgreSQL still loads the file.
 */
const CONFIG_ERRORS_SQL = `SELECT f.sourcefile || ' line ' || f.sourceline || ': ' || coalesce(f.name || ': ', '') || f.error AS fault
    FROM pg_catalog.pg_file_settings f LEFT JOIN pg_catalog.pg_settings s ON s.name = pg_catalog.lower(f.name)
    WHERE f.error IS NOT NULL AND f.sourcefile IS NOT NULL AND s.pending_restart IS NOT TRUE
  UNION ALL SELECT pg_catalog.current_setting('hba_file') || ' line ' || line_number || ': ' || error FROM pg_catalog.pg_hba_file_rules WHERE error IS NOT NULL AND type IS NULL LIMIT 20`;

/** Returns the errors in a running server's configuration files and pg_hba.conf, as they are on disk now. */
export async function findConfigErrors(connection: Connection): Promise<readonly string[]> {
  // Reading pg_file_settings is what sets pending_restart in this session.
  await connection.query('SELECT pg_catalog.count(*) FROM pg_catalog.pg_file_settings');
  return (await queryRows(connection, CONFIG_ERRORS_SQL)).map(row => row['fault'] ?? '');
}

export interface AdoptionInspectionOptions {
  readonly dataDirectory: string;
  readonly credentials: Credentials;
  /** The address at which other members will connect to this server. */
  readonly host: string;
  readonly port: number;
}

/**
 * Reads all facts about a running server that the adoption checks need, without changing anything. `connection` must be
 * a superuser's. Throws connection and query errors.
 */
export async function inspectServerForAdoption(
  connection: Connection,
  { dataDirectory, credentials, host, port }: AdoptionInspectionOptions,
): Promise<InspectedServer> {
  const major = Math.floor(
    Number((await queryRows(connection, "SELECT current_setting('server_version_num') AS v"))[0]?.['v']) / 10_000,
  );
  const observation = await observeServer(connection, dataDirectory, major);
  const settings = Object.fromEntries(
    (await queryRows(connection, SETTINGS_SQL)).map(row => [row['name'] ?? '', row['setting'] ?? '']),
  );
  const [directoryStat, parentStat] = await Promise.all([stat(dataDirectory), stat(dirname(dataDirectory))]);
  const senders = (await queryRows(connection, WAL_SENDERS_SQL)).map(row => ({
    name: row['application_name'] ?? '',
    address: row['client_addr'] ?? '',
    state: row['state'] ?? '',
  }));
  return {
    replication:
      observation.kind === 'primary'
        ? { kind: 'primary', timeline: observation.timeline, senders }
        : {
            kind: 'replica',
            timeline: observation.timeline,
            walEnd: observation.walEnd,
            isStreaming: observation.receiver?.streaming === true,
          },
    major,
    version: settings['server_version'] ?? '',
    systemId: observation.systemId,
    dataDirectory,
    isMountPoint: directoryStat.dev !== parentStat.dev,
    owner: { uid: directoryStat.uid, name: await accountName(directoryStat.uid) },
    settings,
    slots: observation.slots.map(({ name, kind, active, failover }) => ({ name, kind, active, failover })),
    patroniSessionCount: Number((await queryRows(connection, PATRONI_SESSIONS_SQL))[0]?.['sessions']),
    superuserState: await querySuperuserState(connection, credentials),
    configErrors: await findConfigErrors(connection),
    unreachableReason: await findConnectError(host, port),
    autoStartFile: await findDebianAutostartFile(settings['config_file'] ?? '', dataDirectory),
  };
}

async function queryRows(connection: Connection, text: string): Promise<readonly QueryRow[]> {
  return (await connection.query(text))[0] ?? [];
}

async function querySuperuserState(
  connection: Connection,
  { superuser, superuserRole }: Credentials,
): Promise<InspectedServer['superuserState']> {
  const sql = `SELECT rolsuper, rolpassword FROM pg_catalog.pg_authid WHERE rolname = '${superuserRole}'`;
  const [role] = await queryRows(connection, sql);
  if (!role) return 'absent';
  if (role['rolsuper'] !== 't') return 'not-superuser';
  const verifier = role['rolpassword'];
  if (verifier == null) return 'without-password';
  return passwordMatchesVerifier(verifier, superuser) ? 'ours' : 'another-password';
}

const CONNECT_TIMEOUT_MS = 3000;

async function findConnectError(host: string, port: number): Promise<string | null> {
  return await new Promise(resolve => {
    const socket = connect({ host, port });
    const finish = (errorMessage: string | null): void => {
      socket.destroy();
      resolve(errorMessage);
    };
    socket.setTimeout(CONNECT_TIMEOUT_MS, () => finish(`no answer within ${CONNECT_TIMEOUT_MS} ms`));
    socket.once('connect', () => finish(null));
    socket.once('error', error => finish(error.message));
  });
}

async function accountName(uid: number): Promise<string> {
  const passwd = await readFile('/etc/passwd', 'utf8').catch(() => '');
  const line = passwd.split('\n').find(entry => entry.split(':')[2] === String(uid));
  return line?.split(':')[0] ?? String(uid);
}

/** Returns the path of Debian's start.conf if that file is set to start the server at boot. Otherwise returns null. */
async function findDebianAutostartFile(configFile: string, dataDirectory: string): Promise<string | null> {
  if (dirname(configFile) === dataDirectory) return null;
  const path = join(dirname(configFile), 'start.conf');
  const text = await readFile(path, 'utf8').catch(() => '');
  return /^\s*auto\b/m.test(text) ? path : null;
}
