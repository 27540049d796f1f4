import { describe, expect, it } from 'vitest';
import { DEFAULT_SETTINGS, findClosestName, formatBytes, parseBytes } from '../../src/cluster/index.ts';
import { describeSettings, parseSettings } from '../../src/schemas/index.ts';

describe('parseSettings', () => {
  it('fills in every default', () => {
    const result = parseSettings({});
    expect(result).toMatchObject({
      ok: true,
      settings: { cluster: 'main', port: 5432, httpPort: 8008, replicas: 2, durability: 'quorum' },
    });
    expect(result.ok && result.settings.failover).toEqual(DEFAULT_SETTINGS.failover);
  });

  it('reads numbers and sizes written as text', () => {
    const result = parseSettings({ port: '6000', maxLossBytes: '1.5MB', failover: { leaseMs: '2000' } });
    expect(result).toMatchObject({
      ok: true,
      settings: { port: 6000, maxLossBytes: 1_572_864, failover: { leaseMs: 2000, hangTimeoutMs: 1500 } },
    });
  });

  it.each([
    [{ replicas: -1 }, 'replicas', 'must be a whole number from 0 to 15, not -1'],
    [{ replicas: 99 }, 'replicas', 'must be a whole number from 0 to 15, not 99'],
    [{ port: '54x2' }, 'port', 'must be a whole number from 0 to 65535, not "54x2"'],
    [{ port: 1.5 }, 'port', 'must be a whole number from 0 to 65535, not 1.5'],
    [{ durability: 'quorm' }, 'durability', 'must be one of quorum, async, not "quorm" (did you mean quorum?)'],
    [{ maxLossBytes: '16 elephants' }, 'maxLossBytes', 'must be a size such as 16MB'],
    [{ failover: { leaseMs: -1 } }, 'failover.leaseMs', 'must be a whole number from 500 to 86400000, not -1'],
    [{ replicas: 2, acks: 3 }, 'acks', 'must not be more than the number of replicas (2)'],
    [
      { postgres: { Synchronous_Commit: 'off' } },
      'postgres.synchronous_commit',
      'is set by Understudy itself: acknowledged writes must survive a crash',
    ],
    [
      { postgres: { recovery_target_time: 'now' } },
      'postgres.recovery_target_time',
      'is set by Understudy itself: Understudy decides what a server recovers, and until when',
    ],
    [
      { postgres: { include: 'x.conf' } },
      'postgres.include',
      'is set by Understudy itself: it is not a setting: put the content of that file here',
    ],
    [{ postgres: { 'work mem': 1 } }, 'postgres.work mem', 'is not the name of a PostgreSQL setting'],
    [{ postgres: { work_mem: [1] } }, 'postgres.work_mem', 'must be a string, a number, on or off'],
    [{ postgres: { work_mem: "1\nfsync = 'off'" } }, 'postgres.work_mem', 'must be one line'],
    [{ postgres: ['work_mem'] }, 'postgres', 'must be a map of names to values'],
    [{ binDir: '/opt/pg/bin', provider: 'embedded' }, 'binDir', 'can only be used with the provider system'],
  ])('explains what is wrong with %j', (value, key, message) => {
    expect(parseSettings(value)).toEqual({ ok: false, issues: [{ kind: 'bad-value', key, message }] });
  });

  it('reads PostgreSQL settings from a file and from the environment', () => {
    const settings = {
      work_mem: '16MB',
      max_connections: '300',
      log_checkpoints: 'on',
      'auto_explain.log_min_duration': '1s',
    };
    const file = parseSettings({
      postgres: {
        Work_Mem: '16MB',
        max_connections: 300,
        log_checkpoints: true,
        'auto_explain.log_min_duration': '1s',
      },
    });
    expect(file).toMatchObject({ ok: true, settings: { postgres: settings } });
    const text = parseSettings({
      postgres: 'work_mem=16MB, max_connections=300,log_checkpoints=on,auto_explain.log_min_duration=1s',
    });
    expect(text).toMatchObject({ ok: true, settings: { postgres: settings } });
  });

  it('names unknown keys with their path', () => {
    expect(parseSettings({ prot: 1, failover: { leseMs: 1 } })).toEqual({
      ok: false,
      issues: expect.arrayContaining([
        { kind: 'unknown-key', key: 'prot' },
        { kind: 'unknown-key', key: 'failover.leseMs' },
      ]) as unknown,
    });
  });
});

describe('describeSettings', () => {
  it('describes every leaf and never leaves a description out', () => {
    const settings = describeSettings();
    expect(settings.map(setting => setting.key)).toEqual(
      expect.arrayContaining(['port', 'failover.leaseMs', 'proxy.holdTimeoutMs']),
    );
    expect(settings.filter(setting => setting.description === '')).toEqual([]);
    expect(settings.find(setting => setting.key === 'durability')).toMatchObject({
      default: 'quorum',
      values: 'quorum | async',
    });
  });
});

describe('findClosestName', () => {
  it.each([
    ['prot', 'port'],
    ['http_port', 'httpPort'],
    ['HTTPPORT', 'httpPort'],
    ['replica', 'replicas'],
    ['zebra', null],
  ])('%s -> %s', (word, expected) => {
    expect(findClosestName(word, ['port', 'httpPort', 'replicas', 'durability'])).toBe(expected);
  });
});

describe('sizes', () => {
  it.each([
    ['0', 0],
    ['10MB', 10_485_760],
    ['1 GB', 1_073_741_824],
    ['1.5kB', 1536],
    ['ten', null],
    ['-1', null],
    ['', null],
  ])('parses %s as %s', (text, bytes) => expect(parseBytes(text)).toBe(bytes));

  it.each([
    [0, '0 B'],
    [999, '999 B'],
    [1536, '1.5 kB'],
    [16 * 1024 ** 2, '16 MB'],
    [3 * 1024 ** 3, '3.0 GB'],
  ])('formats %s as %s', (bytes, text) => expect(formatBytes(bytes)).toBe(text));
});
