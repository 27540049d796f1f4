// Implements `understudy release` for one server: turns its configuration into that of a plain PostgreSQL server without a restart, and then removes Understudy's files.

import { readFile, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { parseFollowName } from '@understudy/core/cluster';
import type { Connection } from '../connection.ts';
import { formatConninfo, parseConninfo } from '../conninfo.ts';
import { AGENT_ROLE, ROUTER_ROLE } from '../credentials.ts';
import { PostgresError } from '../errors.ts';
import { exists, writeFileAtomically } from '../files.ts';
import { revokeStreaming } from '../passfile.ts';
import type { ServerSpec } from '../replication.ts';
import type { RunningServer } from '../running-server.ts';
import { REPLICATION_ROLE, type Upstream } from '../settings.ts';
import { loadReplicationSettings, ownHbaLines, renderHba } from '../settings-files.ts';
import { dropSlot, listSlots } from '../slots.ts';
import { pollUntil } from '../wait.ts';
import { releasedAutoConf } from './auto-conf.ts';
import { fileFaults } from './look.ts';
import { withBlock, withoutBlock } from './marked-block.ts';
import { type AdoptionRecord, readAdoption, removeAdoption } from './record.ts';
import { rewriteFile } from './rewrite.ts';

const DEFAULTS = 'understudy-defaults.conf';
const LEFT = 'left by `understudy release`: replicas stream under this role';
const POLL_MS = 50;

/** Settings from understudy.conf that only a restart can change. They are preserved, so that the next plain start uses the same values. */
const FIXED_BY_US = `SELECT name, pg_catalog.current_setting(name) AS value FROM pg_catalog.pg_settings
  WHERE sourcefile LIKE '%/understudy.conf' AND context = 'postmaster'`;

/** synchronous_standby_names from the server's other files. No replica streams under those names any more. */
const SYNCHRONOUS = `SELECT setting FROM pg_catalog.pg_file_settings WHERE name = 'synchronous_standby_names' AND sourcefile NOT LIKE '%/understudy.conf'
  ORDER BY seqno DESC LIMIT 1`;

/** Turns a running server's configuration into that of a plain server, and reloads it. The server is not restarted: the settings that it was started with are written to postgresql.auto.conf, as ALTER SYSTEM would do. A replica keeps streaming, with the password in its primary_conninfo, and commits no longer wait for any standby. Idempotent. Throws `release-failed`. */
export async function releaseServer(spec: ServerSpec, running: RunningServer, deadlineMs: number): Promise<void> {
  const { paths, account } = spec;
  const { upstream } = await loadReplicationSettings(paths.dataDirectory);
  const record = await readAdoption(paths.memberDirectory);
  const autoFile = join(paths.dataDirectory, 'postgresql.auto.conf');
  await running.ask(deadlineMs, async connection => {
    const settings = await plainSettings(spec, record, upstream, connection);
    const auto = (await exists(autoFile)) ? await readFile(autoFile, 'utf8') : '';
    await writeFileAtomically(account, autoFile, releasedAutoConf(auto, record?.originals.auto ?? '', settings));
    await releaseFiles(spec, record);
    const faults = await fileFaults(connection);
    if (faults.length > 0) throw new PostgresError('release-failed', `PostgreSQL rejected its config files: ${faults.join('; ')}`);
  });
  running.reload();
  if (upstream !== null) await whenStreaming(running, plainConninfo(spec, upstream), deadlineMs);
  await running.ask(deadlineMs, connection => dropIdleSlots(connection, spec.provider.version.major));
}

/** Completes a release: removes Understudy's files from the data directory, and the server's records from the member directory. */
export async function forgetServer({ paths }: ServerSpec): Promise<void> {
  const { dataDirectory, memberDirectory, passfileDirectory } = paths;
  const record = await readAdoption(memberDirectory);
  if (record !== null) {
    await changeText(record.hbaFile, text =>
      withBlock(text, 'front', LEFT, ownHbaLines({ streaming: 'password', roles: [REPLICATION_ROLE] })),
    );
    if (record.startFile !== null) await changeText(record.startFile, text => text.replace(/^(\s*)disabled\b/m, '$1auto'));
  }
  revokeStreaming(passfileDirectory);
  await rm(join(memberDirectory, 'promise.json'), { force: true });
  await removeAdoption(memberDirectory);
  for (const name of ['understudy.conf', DEFAULTS, 'understudy.probe']) await rm(join(dataDirectory, name), { force: true });
}

async function plainSettings(
  { credentials, settings }: ServerSpec,
  record: AdoptionRecord | null,
  upstream: Upstream | null,
  connection: Connection,
): Promise<ReadonlyMap<string, string>> {
  const [fixed] = await connection.query(FIXED_BY_US);
  const [synchronous] = await connection.query(SYNCHRONOUS);
  const plain = new Map<string, string>(record === null ? [] : Object.entries(settings.operator));
  for (const row of fixed ?? []) plain.set(row['name'] ?? '', row['value'] ?? '');
  if (synchronous?.[0]?.['setting']) plain.set('synchronous_standby_names', '');
  if (upstream !== null) {
    plain.set('primary_conninfo', plainConninfo({ credentials }, upstream));
    plain.set('primary_slot_name', upstream.slotName ?? '');
  }
  return plain;
}

/** Builds primary_conninfo as pg_basebackup -R would. The member's ID becomes the application_name, as used by pg_stat_replication and synchronous_standby_names. */
function plainConninfo({ credentials }: Pick<ServerSpec, 'credentials'>, { host, port, applicationName }: Upstream): string {
  return formatConninfo({
    host,
    port: String(port),
    user: REPLICATION_ROLE,
    password: credentials.replication,
    dbname: 'postgres',
    application_name: parseFollowName(applicationName)?.id ?? applicationName,
    sslmode: 'prefer',
  });
}

async function releaseFiles({ paths, account, settings, credentials }: ServerSpec, record: AdoptionRecord | null): Promise<void> {
  if (record !== null) {
    await changeText(record.configFile, withoutBlock);
    // The agent must still be able to log in until the release is complete.
    const roles = [REPLICATION_ROLE, AGENT_ROLE, credentials.superuserRole, ROUTER_ROLE];
    await changeText(record.hbaFile, text => withBlock(text, 'front', LEFT, ownHbaLines({ streaming: 'password', roles })));
    return;
  }
  const defaults = join(paths.dataDirectory, DEFAULTS);
  const lines = (await exists(defaults)) ? (await readFile(defaults, 'utf8')).replace(/^#.*\n/, '') : '';
  await changeText(join(paths.dataDirectory, 'postgresql.conf'), text => withoutIncludes(text, lines));
  // Without the cluster's certificates no client can present one, so fall back to passwords.
  if (settings.tlsDirectory !== null) await writeFileAtomically(account, join(paths.dataDirectory, 'pg_hba.conf'), renderHba('password'));
}

/** Removes the include lines from the postgresql.conf of a server that Understudy created, and inlines `defaults` where they were included. Pure. */
export function withoutIncludes(config: string, defaults: string): string {
  return config
    .replace(/^# Added by Understudy.*\n/m, '')
    .replace(/^include = 'understudy-defaults\.conf'\n/m, () => defaults)
    .replace(/^include = 'understudy\.conf'\n/m, '');
}

async function changeText(path: string, change: (text: string) => string): Promise<void> {
  await rewriteFile(path, change(await readFile(path, 'utf8')));
}

async function whenStreaming(running: RunningServer, conninfo: string, deadlineMs: number): Promise<void> {
  const name = parseConninfo(conninfo)['application_name'];
  const question = 'SELECT status, conninfo FROM pg_catalog.pg_stat_wal_receiver';
  const streams = await pollUntil(
    async () => {
      const [rows] = await running.ask(deadlineMs, connection => connection.query(question));
      const row = rows?.[0];
      return row?.['status'] === 'streaming' && parseConninfo(row['conninfo'] ?? '')['application_name'] === name ? true : null;
    },
    { intervalMs: POLL_MS, deadlineMs },
  );
  if (streams === null) throw new PostgresError('release-failed', `it did not stream with its plain settings within ${deadlineMs} ms`);
}

/** Drops the inactive slots that were kept for other members, because they would retain WAL forever. Active slots stay. */
async function dropIdleSlots(connection: Connection, major: number): Promise<void> {
  const slots = await listSlots(connection, major);
  const idle = slots.filter(({ name, kind, active }) => kind === 'physical' && !active && name.startsWith('understudy_'));
  for (const { name } of idle) await dropSlot(connection, name);
}
