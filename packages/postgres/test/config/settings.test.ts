import { validatePostgresSetting } from '@understudy/core/cluster';
import { describe, expect, test } from 'vitest';
import { formatConninfo, parseConninfo } from '../../src/client/conninfo.ts';
import {
  computeWalLimits,
  DEFAULT_SETTINGS,
  ISOLATED_REPLICATION_SETTINGS,
  managedSettingNames,
  parseReplicationSettings,
  quoteConfigFileValue,
  type ReplicationSettings,
  renderDefaultsConf,
  renderUnderstudyConf,
} from '../../src/config/settings.ts';
import { removeSettingLines } from '../../src/config/settings-files.ts';

const settings = { ...DEFAULT_SETTINGS, port: 5433 };
const following: ReplicationSettings = {
  synchronousNames: { kind: 'blocked' },
  upstream: { host: '127.0.0.1', port: 5432, applicationName: 'n2_t7', slotName: 'slot_n2' },
};

describe('renderConfig', () => {
  test('blocks commits and has no upstream when isolated', () => {
    const config = renderUnderstudyConf(18, settings, ISOLATED_REPLICATION_SETTINGS, '/p');
    expect(config).toContain("synchronous_standby_names = 'ANY 1 (understudy_nobody)'\n");
    expect(config).toContain("primary_conninfo = ''\n");
    expect(config).toContain("restart_after_crash = 'off'\n");
  });

  test('streams under a name that contains the term, with the password in a file', () => {
    const config = renderUnderstudyConf(18, settings, following, '/pass/n2_t7.pgpass');
    expect(config).toMatch(/^primary_conninfo = '.*application_name=''n2_t7''.*'$/m);
    expect(config).toMatch(/^primary_conninfo = '.*passfile=''\/pass\/n2_t7\.pgpass''.*'$/m);
    expect(config).toContain("primary_slot_name = 'slot_n2'\n");
    expect(config).not.toMatch(/password=/);
  });

  test('synchronizes slots only where PostgreSQL supports it', () => {
    expect(renderUnderstudyConf(18, settings, following, '/p')).toContain("sync_replication_slots = 'on'");
    expect(renderUnderstudyConf(18, settings, ISOLATED_REPLICATION_SETTINGS, '/p')).toContain(
      "sync_replication_slots = 'off'",
    );
    const cascading = { ...following, upstream: { ...following.upstream!, applicationName: 'n3_t7_from_n2' } };
    expect(renderUnderstudyConf(18, settings, cascading, '/p')).toContain("sync_replication_slots = 'off'");
    expect(renderUnderstudyConf(16, settings, following, '/p')).not.toContain('sync_replication_slots');
    const leading = {
      synchronousNames: { kind: 'quorum', acks: 1, names: ['n2_t7', 'n3_t7'] },
      upstream: null,
    } as const;
    expect(renderUnderstudyConf(18, settings, leading, '/p')).toContain(
      "synchronized_standby_slots = 'understudy_n2, understudy_n3'",
    );
    expect(renderUnderstudyConf(18, settings, ISOLATED_REPLICATION_SETTINGS, '/p')).toContain(
      "synchronized_standby_slots = ''",
    );
    expect(renderUnderstudyConf(16, settings, leading, '/p')).not.toContain('synchronized_standby_slots');
  });

  test('embeds its replication settings so that they can be read back', () => {
    expect(parseReplicationSettings(renderUnderstudyConf(18, settings, following, '/p'))).toEqual(following);
    expect(parseReplicationSettings('# something else\n')).toBeNull();
    expect(parseReplicationSettings('# state: {broken\n')).toBeNull();
  });
});

test('quoting a setting escapes quotes and backslashes', () => {
  expect(quoteConfigFileValue("it's C:\\x")).toBe("'it''s C:\\\\x'");
});

describe('conninfo', () => {
  test('parses what it formats', () => {
    const options = { host: '::1', password: "a'b\\c d", application_name: '' };
    expect(parseConninfo(formatConninfo(options))).toEqual(options);
  });

  test('parses the unquoted form that PostgreSQL shows', () => {
    expect(
      parseConninfo('user=u passfile=/x/y application_name=n2_t7 fallback_application_name=walreceiver'),
    ).toMatchObject({
      application_name: 'n2_t7',
      user: 'u',
    });
    expect(parseConninfo('')).toEqual({});
  });
});

test('only failover settings and recovery targets are removed from postgresql.auto.conf', () => {
  const text =
    "# comment\nwork_mem = '5MB'\nSynchronous_Standby_Names = ''\nfsync='off'\nrecovery_target_time = '2026-12-24'\nmy.setting = 'x'\n";
  expect(removeSettingLines(text, managedSettingNames(18))).toBe("# comment\nwork_mem = '5MB'\nmy.setting = 'x'\n");
});

test('disables the idle slot timeout on versions that have it', () => {
  const line = "idle_replication_slot_timeout = '0'\n";
  expect(
    [17, 18].map(major => renderUnderstudyConf(major, settings, ISOLATED_REPLICATION_SETTINGS, '/p').includes(line)),
  ).toEqual([false, true]);
});

test('an operator cannot override any setting of understudy.conf, and gets the reason', () => {
  const tls = renderUnderstudyConf(18, { ...settings, tlsDirectory: '/tls' }, ISOLATED_REPLICATION_SETTINGS, '/p');
  const owned = [...tls.matchAll(/^(\w+) = /gm)].map(match => match[1]!);
  expect(owned.length).toBeGreaterThan(30);
  // These two are only set on a replica, where understudy.conf wins. On a primary they belong to the subscriptions.
  const replicaOnly = new Set(['wal_receiver_timeout', 'wal_retrieve_retry_interval']);
  for (const name of owned.filter(name => !replicaOnly.has(name)))
    expect(validatePostgresSetting(name, 'x'), name).toMatch(/^is set by Understudy itself: /);
  expect(validatePostgresSetting('max_connections', '300')).toBeNull();
});

test("the operator's settings come after the defaults", () => {
  const text = renderDefaultsConf({ ...settings, operatorSettings: { shared_buffers: '1GB', 'my.setting': "it's" } });
  expect(text.indexOf("shared_buffers = '128MB'")).toBeLessThan(text.indexOf("shared_buffers = '1GB'"));
  expect(text).toContain("my.setting = 'it''s'\n");
});

describe('WAL size limits', () => {
  const GIB = 1024 ** 3;

  test.each([
    ['a large disk: a quarter for the slots', 500 * GIB, { maxWalMb: 2048, slotWalKeepMb: 128_000, walKeepMb: 128 }],
    ['a small disk: a fraction of its size', 4 * GIB, { maxWalMb: 409, slotWalKeepMb: 1024, walKeepMb: 128 }],
    ["a tiny disk: PostgreSQL's minimum", GIB / 4, { maxWalMb: 96, slotWalKeepMb: 96, walKeepMb: 32 }],
  ])('%s', (_name, bytes, limits) => {
    expect(computeWalLimits(bytes, bytes)).toEqual(limits);
  });

  test('slots get up to half of the room that the data leaves, and at least 4 GB', () => {
    expect([100, 2].map(roomGib => computeWalLimits(500 * GIB, roomGib * GIB).slotWalKeepMb)).toEqual([49_152, 4096]);
  });
});
