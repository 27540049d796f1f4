// Performs one server's part of `understudy cluster release`, the command that hands the servers back to their
// operator. Converts the server's configuration into that of a plain PostgreSQL server without a restart, and then
// removes Understudy's files.

import { join } from 'node:path';
import { PostgresError, parseAnyApplicationName, ROUTER_ROLE } from '@understudy/core/cluster';
import { exists, pollUntil, writeFileAtomically } from '@understudy/os';
import { readFile, rm } from '@understudy/os/fs';
import type { Connection } from '../client/connection.ts';
import { formatConninfo, parseConninfo } from '../client/conninfo.ts';
import { AGENT_ROLE } from '../client/credentials.ts';
import { type AdoptionRecord, readAdoptionRecord, removeAdoptionRecord } from '../config/adoption-record.ts';
import { renderAutoConfForUnmanagedServer } from '../config/auto-conf.ts';
import { withManagedBlock, withoutManagedBlock } from '../config/managed-block.ts';
import { withoutAccessBlock } from '../config/member-hba.ts';
import { removePassfiles } from '../config/passfile.ts';
import { rewriteFileAtomically } from '../config/rewrite-file.ts';
import { INHERITED_SETTINGS_FILE, REPLICATION_ROLE, type Upstream } from '../config/settings.ts';
import { loadReplicationSettings, managedHbaLines, renderHba } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { findConfigErrors } from './adoption-inspection.ts';
import type { RunningServer } from './running-server.ts';
import { dropSlot, listSlots } from './slots.ts';

const DEFAULTS_FILE = 'understudy-defaults.conf';
const LEFTOVER_HBA_BLOCK_COMMENT = 'left by `understudy cluster release`: replicas stream under this role';
const POLL_MS = 50;

/**
 * Reads the settings from understudy.conf that only a restart can change. Their values are preserved, so that the
 * server still uses them when it is next started without Understudy.
 */
const RESTART_ONLY_SETTINGS_SQL = `SELECT name, pg_catalog.current_setting(name) AS value FROM pg_catalog.pg_settings
  WHERE sourcefile LIKE '%/understudy.conf' AND context = 'postmaster'`;

/**
 * Reads the synchronous_standby_names set in the user's own files. That value must be overridden, because the replicas
 * no longer use those names, and commits would wait forever.
 */
const USER_SYNC_NAMES_SQL = `SELECT setting FROM pg_catalog.pg_file_settings WHERE name = 'synchronous_standby_names' AND sourcefile NOT LIKE '%/understudy.conf'
  ORDER BY seqno DESC LIMIT 1`;

/**
 * Converts a running server's configuration into that of a plain PostgreSQL server, and reloads the configuration
 * without a restart. The restart-only settings from understudy.conf are written to postgresql.auto.conf, as ALTER
 * SYSTEM would do. A replica keeps streaming, with the password in its primary_conninfo, and commits no longer wait for
 * any standby. Inactive slots for other members are dropped. Idempotent. Throws `release-failed`.
 */
export async function convertToUnmanagedServer(
  spec: ServerSpec,
  running: RunningServer,
  timeoutMs: number,
): Promise<void> {
  const { paths, account } = spec;
  const { upstream } = await loadReplicationSettings(paths.dataDirectory);
  const record = await readAdoptionRecord(paths.memberDirectory);
  const autoFile = join(paths.dataDirectory, 'postgresql.auto.conf');
  await running.withConnection(timeoutMs, async connection => {
    const settings = await computeUnmanagedSettings(spec, record, upstream, connection);
    const auto = (await exists(autoFile)) ? await readFile(autoFile, 'utf8') : '';
    await writeFileAtomically(
      account,
      autoFile,
      renderAutoConfForUnmanagedServer(auto, record?.originals.auto ?? '', settings),
    );
    await removeManagedConfig(spec, record);
    const configErrors = await findConfigErrors(connection);
    if (configErrors.length > 0)
      throw new PostgresError('release-failed', `PostgreSQL rejected its config files: ${configErrors.join('; ')}`);
  });
  running.reload();
  if (upstream !== null) await waitForStreaming(running, buildUnmanagedConninfo(spec, upstream), timeoutMs);
  await running.withConnection(timeoutMs, connection =>
    dropInactiveMemberSlots(connection, spec.provider.version.major),
  );
}

/**
 * Completes `understudy cluster release`: removes Understudy's files from the data directory, and its password files,
 * promised term and adoption record. On an adopted server, also reduces Understudy's rules in pg_hba.conf to those for
 * the replication role, and sets Debian's start.conf back to `auto`.
 */
export async function removeManagedFiles({ paths }: ServerSpec): Promise<void> {
  const { dataDirectory, memberDirectory, passfileDirectory } = paths;
  const record = await readAdoptionRecord(memberDirectory);
  if (record !== null) {
    await editFile(record.hbaFile, text =>
      withManagedBlock(
        withoutAccessBlock(text),
        'front',
        LEFTOVER_HBA_BLOCK_COMMENT,
        managedHbaLines({ replicationAuth: 'password', roles: [REPLICATION_ROLE] }),
      ),
    );
    if (record.startFile !== null)
      await editFile(record.startFile, text => text.replace(/^(\s*)disabled\b/m, '$1auto'));
  }
  await removePassfiles(passfileDirectory);
  await rm(join(memberDirectory, 'promise.json'), { force: true });
  await removeAdoptionRecord(memberDirectory);
  for (const name of ['understudy.conf', DEFAULTS_FILE, INHERITED_SETTINGS_FILE, 'understudy.probe'])
    await rm(join(dataDirectory, name), { force: true });
}

async function computeUnmanagedSettings(
  { credentials, settings }: ServerSpec,
  record: AdoptionRecord | null,
  upstream: Upstream | null,
  connection: Connection,
): Promise<ReadonlyMap<string, string>> {
  const [restartOnlyRows] = await connection.query(RESTART_ONLY_SETTINGS_SQL);
  const [syncNamesRows] = await connection.query(USER_SYNC_NAMES_SQL);
  const unmanagedSettings = new Map<string, string>(
    record === null ? [] : Object.entries({ ...record.commandLineSettings, ...settings.operatorSettings }),
  );
  for (const row of restartOnlyRows ?? []) unmanagedSettings.set(row['name'] ?? '', row['value'] ?? '');
  if (syncNamesRows?.[0]?.['setting']) unmanagedSettings.set('synchronous_standby_names', '');
  if (upstream !== null) {
    unmanagedSettings.set('primary_conninfo', buildUnmanagedConninfo({ credentials }, upstream));
    unmanagedSettings.set('primary_slot_name', upstream.slotName ?? '');
  }
  return unmanagedSettings;
}

/**
 * Builds primary_conninfo as pg_basebackup -R would. The application_name is the member's ID, which then identifies the
 * replica in pg_stat_replication and synchronous_standby_names.
 */
function buildUnmanagedConninfo(
  { credentials }: Pick<ServerSpec, 'credentials'>,
  { host, port, applicationName }: Upstream,
): string {
  return formatConninfo({
    host,
    port: String(port),
    user: REPLICATION_ROLE,
    password: credentials.replication,
    dbname: 'postgres',
    application_name: parseAnyApplicationName(applicationName)?.id ?? applicationName,
    sslmode: 'prefer',
  });
}

async function removeManagedConfig(
  { paths, account, settings, credentials }: ServerSpec,
  record: AdoptionRecord | null,
): Promise<void> {
  if (record !== null) {
    // A repair may have put include lines outside the block.
    await editFile(record.configFile, text =>
      withoutManagedBlock(text).replace(/^include = '(.*\/)?understudy(-defaults)?\.conf'\n/gm, ''),
    );
    // The agent must still be able to log in until `understudy cluster release` has finished.
    const roles = [REPLICATION_ROLE, AGENT_ROLE, credentials.superuserRole, ROUTER_ROLE];
    await editFile(record.hbaFile, text =>
      withManagedBlock(
        withoutAccessBlock(text),
        'front',
        LEFTOVER_HBA_BLOCK_COMMENT,
        managedHbaLines({ replicationAuth: 'password', roles }),
      ),
    );
    return;
  }
  const readSettings = async (name: string): Promise<string> => {
    const path = join(paths.dataDirectory, name);
    return (await exists(path)) ? (await readFile(path, 'utf8')).replace(/^(#|include_if_exists ).*\n/gm, '') : '';
  };
  const defaultsText = `${await readSettings(INHERITED_SETTINGS_FILE)}${await readSettings(DEFAULTS_FILE)}`;
  await editFile(join(paths.dataDirectory, 'postgresql.conf'), text => removeManagedIncludes(text, defaultsText));
  // Certificate authentication depends on the cluster's certificates, which an unmanaged server's clients no longer
  // have. Fall back to passwords.
  if (settings.tlsDirectory !== null)
    await writeFileAtomically(account, join(paths.dataDirectory, 'pg_hba.conf'), renderHba('password'));
  else await editFile(paths.hbaFile, withoutAccessBlock);
}

/**
 * Removes the include lines from the postgresql.conf of a server that Understudy created. The include of the defaults
 * file is replaced by that file's text, `defaults`.
 */
export function removeManagedIncludes(config: string, defaults: string): string {
  return config
    .replace(/^# Added by Understudy.*\n/m, '')
    .replace(/^include = 'understudy-defaults\.conf'\n/m, () => defaults)
    .replace(/^include = 'understudy\.conf'\n/m, '');
}

async function editFile(path: string, transform: (text: string) => string): Promise<void> {
  await rewriteFileAtomically(path, transform(await readFile(path, 'utf8')));
}

async function waitForStreaming(running: RunningServer, conninfo: string, timeoutMs: number): Promise<void> {
  const name = parseConninfo(conninfo)['application_name'];
  const sql = 'SELECT status, conninfo FROM pg_catalog.pg_stat_wal_receiver';
  const isStreaming = await pollUntil(
    async () => {
      const [rows] = await running.withConnection(timeoutMs, connection => connection.query(sql));
      const row = rows?.[0];
      return row?.['status'] === 'streaming' && parseConninfo(row['conninfo'] ?? '')['application_name'] === name
        ? true
        : null;
    },
    { intervalMs: POLL_MS, timeoutMs },
  );
  if (isStreaming === null)
    throw new PostgresError('release-failed', `it did not stream with its plain settings within ${timeoutMs} ms`);
}

/**
 * Drops the inactive slots that Understudy created for other members, because they would retain WAL forever. Active
 * slots stay.
 */
async function dropInactiveMemberSlots(connection: Connection, major: number): Promise<void> {
  const slots = await listSlots(connection, major);
  const idle = slots.filter(
    ({ name, kind, active }) => kind === 'physical' && !active && name.startsWith('understudy_'),
  );
  for (const { name } of idle) await dropSlot(connection, name);
}
