import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { afterAll, describe, expect, it } from 'vitest';
import { toEnvironmentVariableName } from '../../src/settings/environment.ts';
import { loadSettings, type SettingsInput } from '../../src/settings/load.ts';

const directories: string[] = [];

afterAll(() => {
  for (const directory of directories) rmSync(directory, { recursive: true });
});

function directoryWith(yaml: string | null): string {
  const directory = mkdtempSync(join(tmpdir(), 'understudy-settings-'));
  directories.push(directory);
  if (yaml !== null) writeFileSync(join(directory, 'understudy.yaml'), yaml);
  return directory;
}

function input(overrides: Partial<SettingsInput>): SettingsInput {
  return { flags: {}, env: {}, cwd: directoryWith(null), command: 'up', configPath: null, ...overrides };
}

async function errorOf(overrides: Partial<SettingsInput>): Promise<UnderstudyError> {
  try {
    await loadSettings(input(overrides));
  } catch (error) {
    if (error instanceof UnderstudyError) return error;
    throw error;
  }
  throw new Error('nothing was thrown');
}

describe('loadSettings', () => {
  it('prefers flags over environment over file over defaults, and records each source', async () => {
    const loaded = await loadSettings(
      input({
        cwd: directoryWith('port: 1111\nreplicas: 3\nhttpPort: 3333\nfailover:\n  leaseMs: 900\n'),
        env: {
          UNDERSTUDY_PORT: '2222',
          UNDERSTUDY_HTTP_PORT: '4444',
          UNDERSTUDY_FAILOVER_FLAP_BLOCK_MS: '100',
          PATH: '/bin',
        },
        flags: { port: '5555', provider: undefined },
      }),
    );
    expect(loaded.settings).toMatchObject({
      port: 5555,
      httpPort: 4444,
      replicas: 3,
      failover: { leaseMs: 900, flapBlockMs: 100 },
    });
    expect([loaded.sources.get('port'), loaded.sources.get('httpPort'), loaded.sources.get('replicas')]).toEqual([
      'flag',
      'environment',
      'file',
    ]);
    expect(loaded.sources.has('provider')).toBe(false);
    expect(loaded.sources.get('failover.leaseMs')).toBe('file');
  });

  it('works without a file, and with an empty one', async () => {
    expect((await loadSettings(input({}))).configPath).toBeNull();
    expect((await loadSettings(input({ cwd: directoryWith('# nothing\n') }))).settings.port).toBe(5432);
  });

  it('names the flag, the variable or the key of a bad value', async () => {
    expect((await errorOf({ flags: { replicas: '16' } })).message).toBe(
      '--replicas: must be a whole number from 0 to 15, not 16.',
    );
    expect((await errorOf({ env: { UNDERSTUDY_HTTP_PORT: 'x' } })).message).toContain('UNDERSTUDY_HTTP_PORT: must be');
    const inFile = await errorOf({ cwd: directoryWith('durability: sync\n') });
    expect([inFile.code, inFile.exitCode]).toEqual(['bad-config', 2]);
    expect(inFile.message).toContain('durability must be one of quorum, async');
  });

  it('refuses unknown keys with the nearest name', async () => {
    const inFile = await errorOf({ cwd: directoryWith('replica: 3\n') });
    expect([inFile.code, inFile.exitCode]).toEqual(['unknown-key', 2]);
    expect(inFile.message).toMatch(/Unknown setting replica in .*understudy\.yaml\. Did you mean replicas\?/);
    expect((await errorOf({ cwd: directoryWith('failover:\n  hangTimoutMs: 3\n') })).message).toContain(
      'Did you mean failover.hangTimeoutMs?',
    );
    expect((await errorOf({ env: { UNDERSTUDY_REPLICS: '3' } })).message).toContain(
      'Did you mean UNDERSTUDY_REPLICAS?',
    );
  });

  it('names all refused settings together', async () => {
    const text =
      'replica: 3\nwork_mem: 8MB\npoolSize: 1\nproxy.lanes: off\nport: x\npostgres: { wal_level: replica, hot_standby: off }\n';
    const { message } = await errorOf({ cwd: directoryWith(text), env: { UNDERSTUDY_ACKS: '0' } });
    for (const part of [
      'it has 8 errors',
      'replica is unknown. Did you mean replicas?',
      "work_mem is unknown. PostgreSQL's settings go inside the group postgres.",
      'poolSize is unknown. Did you mean proxy.poolSize?',
      'proxy.lanes is unknown. Write lanes inside the group proxy',
      'port must be',
      'UNDERSTUDY_ACKS must be',
      'postgres.wal_level is set by',
      'postgres.hot_standby is set by',
    ])
      expect(message).toContain(part);
  });

  it.each([
    ['postgres.work_mem', "the setting's name is work_mem"],
    ['proxy.poolSize', 'proxy.poolSize belongs outside `postgres`'],
    ['understudy.max_lag_ms', "the cluster's setting is routing.maxLagMs"],
  ])("G19: refuses %s among PostgreSQL's settings, where it would do nothing", async (name, advice) =>
    expect((await errorOf({ cwd: directoryWith(`postgres: { ${name}: 1 }`) })).message).toContain(advice),
  );

  it('refuses a file that is missing, not YAML, or not a map', async () => {
    expect((await errorOf({ configPath: 'nowhere.yaml' })).code).toBe('bad-config');
    expect((await errorOf({ cwd: directoryWith('port: [1, 2\n') })).code).toBe('bad-config');
    expect((await errorOf({ cwd: directoryWith('- port\n') })).message).toContain('keys and values');
    expect((await errorOf({ cwd: directoryWith('port: 1\nport: 2\n') })).code).toBe('bad-config');
  });

  it('names variables after keys', () => {
    expect(toEnvironmentVariableName('port')).toBe('UNDERSTUDY_PORT');
    expect(toEnvironmentVariableName('failover.hangTimeoutMs')).toBe('UNDERSTUDY_FAILOVER_HANG_TIMEOUT_MS');
  });
});
