import { PostgresError } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { DEFAULT_SETTINGS, primaryConninfo, renderUnderstudyConf } from '../../src/config/settings.ts';
import {
  IncompatibleSourceError,
  isShutdownCheckpointLastRecord,
  toSourceServerFault,
} from '../../src/instance/standby-source.ts';

const SOURCE = { hosts: [{ host: 'a.test', port: 5432 }], user: 'streamer', tls: null };
const upstream = {
  host: 'a.test',
  port: 5432,
  applicationName: 'n1_t7_standby',
  slotName: 'standby_main',
  source: SOURCE,
};

test('a shutdown checkpoint is the last record if no WAL follows it', () => {
  const at = 0x2000028n;
  expect(isShutdownCheckpointLastRecord(at, at + 120n)).toBe(true);
  expect(isShutdownCheckpointLastRecord(at, at + 128n)).toBe(true);
  // The running-transactions record that a server writes when it starts again.
  expect(isShutdownCheckpointLastRecord(at, at + 120n + 56n)).toBe(false);
  expect(isShutdownCheckpointLastRecord(at, at)).toBe(false);
  // The record crosses a page boundary, so the page header counts.
  const late = 0x2002000n - 50n;
  expect(isShutdownCheckpointLastRecord(late, late + 144n)).toBe(true);
  expect(isShutdownCheckpointLastRecord(late, late + 144n + 56n)).toBe(false);
});

test("a standby leader streams with the source's role and TLS settings", () => {
  const plain = primaryConninfo(upstream, '/pass', '/tls');
  expect(plain).toContain("user='streamer'");
  expect(plain).toContain("sslmode='verify-ca' sslrootcert='/tls/ca.crt'");
  const tls = { mode: 'verify-full', rootCert: '/source.crt', cert: null, key: null } as const;
  const secured = primaryConninfo({ ...upstream, source: { ...SOURCE, tls } }, '/pass', '/tls');
  expect(secured).toContain("sslmode='verify-full' sslrootcert='/source.crt'");
  expect(secured).not.toContain('sslcert');
  expect(primaryConninfo({ ...upstream, source: { ...SOURCE, user: null } }, '/pass', null)).toContain(
    "user='understudy_replication'",
  );
});

test('a standby leader does not synchronize logical slots from the source', () => {
  const config = renderUnderstudyConf(
    18,
    { ...DEFAULT_SETTINGS, port: 1 },
    { synchronousNames: { kind: 'blocked' }, upstream },
    '/pass',
  );
  expect(config).toContain("sync_replication_slots = 'off'");
});

test('a host or a missing local file whose name mentions certificates is no sign of a running server', () => {
  const at = { host: 'certificates.test', port: 5432 };
  const refused = new PostgresError('connection-refused', 'certificates.test:5432: connect ECONNREFUSED');
  const missing = Object.assign(new Error("ENOENT: open '/etc/certificates/ca.crt'"), { syscall: 'open' });
  for (const error of [refused, missing]) expect(toSourceServerFault(at, error).code).toBe('unreachable');
});

test('classifies errors from a source server', () => {
  const at = { host: 'a.test', port: 5432 };
  const identity = { role: 'primary', systemId: '42', major: 15 } as const;
  expect(
    toSourceServerFault(at, new IncompatibleSourceError('other-version', 'it is PostgreSQL 15', identity)),
  ).toEqual({
    ...at,
    code: 'other-version',
    why: 'it is PostgreSQL 15',
    identity,
  });
  expect(toSourceServerFault(at, new Error('unable to verify the first certificate')).code).toBe('login');
  expect(toSourceServerFault(at, new PostgresError('query-failed', 'too many clients')).code).toBe('login');
  expect(toSourceServerFault(at, new PostgresError('authentication-failed', 'no')).code).toBe('login');
  expect(toSourceServerFault(at, new PostgresError('connection-refused', 'no')).code).toBe('unreachable');
});
