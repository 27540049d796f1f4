import { rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import {
  getSettingScope,
  isServiceSetting,
  SETTING_KEYS,
  SETTINGS,
  type SettingKey,
  type SettingTypes,
  withSettings,
} from '@understudy/core/cluster';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { stringify } from 'yaml';
import { createLocalClient, inspectLocalCluster } from '../../../packages/server/src/cli/client/target.ts';
import { findProcessSetting } from '../../../packages/server/src/settings/changes.ts';
import { TestCluster } from '../../support/cluster.ts';
import { expectSuccess } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const SAMPLES: Partial<Record<keyof SettingTypes | SettingKey, string>> = {
  size: '1048576',
  memory: '1073741824',
  interval: '2d',
  longInterval: '2d',
  timeOfDay: '02:30',
  absolutePath: '/other',
  host: '127.0.0.2',
  conninfo: 'host=127.0.0.2',
  secretUrl: 'http://127.0.0.1:1/other',
  locale: 'C',
  logLevel: 'debug',
  addresses: '127.0.0.1:1',
  networks: '192.0.2.0/24',
  levelsByName: 'other=eventual',
  membersByName: 'other=n2',
  countsByName: 'other=1',
  timeoutsByName: 'other=100',
  extensionFunctions: 'other/f=read',
  provider: 'system',
  'tls.mode': 'require',
};

/** Returns a valid value that is not the default. */
function chooseValue(key: SettingKey): string {
  const { type, default: value } = SETTINGS[key];
  if (type === 'boolean') return String(!value);
  if (typeof type === 'string') return SAMPLES[type] ?? 'other';
  return (
    SAMPLES[key] ?? ('min' in type ? String(Math.max(Number(value), type.min) + 1) : type.find(each => each !== value)!)
  );
}

let cluster: TestCluster;
const api = () => createLocalClient(inspectLocalCluster(cluster.data));
const change = (key: string, value: string | null) =>
  api().performOperation('POST', '/settings', { changes: { [key]: value } }, 60_000);
const read = async (key: SettingKey) => findProcessSetting((await api().settings()).processes['all']!, key)!;
const file = (): string => join(cluster.parent, 'understudy.yaml');

async function query(text: string): Promise<unknown> {
  const client = cluster.client();
  await client.connect();
  return (await client.query({ text, rowMode: 'array' }).finally(() => client.end())).rows[0]?.[0];
}

beforeAll(async () => {
  cluster = await TestCluster.prepare();
  expectSuccess(await cluster.up());
});
afterAll(() => cluster.destroy());

const PROBES: Partial<Record<SettingKey, () => Promise<unknown>>> = {
  durability: async () => expect((await cluster.status()).durability.protected).toBe(false),
  acks: async () => expect((await cluster.status()).durability.acks).toBe(2),
  consistency: async () => expect(await query('show understudy.consistency')).toBe('session'),
  'tls.mode': () => expect(query('select 1')).rejects.toMatchObject({ code: '28000' }),
  'routing.maxLagMs': async () => expect(await query('show understudy.max_lag_ms')).toBe('1001'),
  'proxy.queryTimeoutMs': () => expect(query('select pg_sleep(600)')).rejects.toMatchObject({ code: '57014' }),
};

async function expectInForceOrRefused(keys: readonly SettingKey[]): Promise<void> {
  for (const key of keys) {
    const value = chooseValue(key);
    if (!getSettingScope(key).isShared) {
      await expect(change(key, value), key).rejects.toThrow(/configuration file|is created|replica add/);
      continue;
    }
    if (key === 'acksFrom') {
      await expect(change(key, value)).rejects.toThrow('two zones');
      continue;
    }
    await change(key, value);
    if (getSettingScope(key).applies === 'after-restart') expect((await read(key)).awaitsRestart, key).toBe(true);
    else expect(await read(key), key).toEqual({ value, source: 'config set' });
    await PROBES[key]?.();
    await change(key, null);
  }
  expect((await api().settings()).cluster).toEqual({});
  expect((await cluster.waitUntilHealthy()).settingsWarning).toBeUndefined();
}

const hasVisibleOutcome = (key: SettingKey): boolean => key in PROBES || !getSettingScope(key).isShared;

test('G19: `config set` changes what the cluster does, or refuses the setting', () =>
  expectInForceOrRefused(SETTING_KEYS.filter(hasVisibleOutcome)));

test('G19: `config set` puts each other setting in force', () =>
  expectInForceOrRefused(SETTING_KEYS.filter(key => !hasVisibleOutcome(key))));

test('G19: an edit of the file puts each setting in force, or is reported', { tags: 'slow' }, async () => {
  for (const key of SETTING_KEYS.filter(each => !isServiceSetting(each))) {
    const before = await read(key);
    // These override the file, and `config get` names them as the source.
    if (before.source === 'flag' || before.source === 'environment') continue;
    const value = key === 'postgres' ? { work_mem: '9MB' } : chooseValue(key);
    const shown = SETTINGS[key].type === 'secretUrl' ? '(hidden)' : value;
    writeFileSync(file(), stringify(withSettings({}, [[key, value]])));
    await until(`the change of ${key} shows`, async () => {
      if (key === 'postgres') return (await query('show work_mem')) === '9MB' || null;
      const warning = (await api().status()).settingsWarning ?? '';
      const isInForce = getSettingScope(key).applies === 'at-once' && (await read(key)).value === shown;
      // These are invalid without a second setting or an existing file.
      const isInvalid = /^(tls\.(cert|key|clientCa|providerCa)|proxy\.ldapPasswordFile|repository\..*)$/.test(key);
      if (warning.includes('keeps its previous settings')) return isInvalid || null;
      return isInForce || warning.includes(key) || null;
    });
    rmSync(file());
    await until('the warning ends', async () => (await api().status()).settingsWarning === undefined);
  }
});

test('`config set` outlasts a restart and a file that disagrees, which `status` reports', async () => {
  expectSuccess(await cluster.command('config', 'set', 'whenalone', 'block'));
  expectSuccess(await cluster.command('config', 'set', 'consistency', 'eventual'));
  writeFileSync(file(), 'whenAlone: continue\nconsistency: session\n');
  expectSuccess(await cluster.command('down'));
  expectSuccess(await cluster.up());
  expect(await query('show understudy.consistency')).toBe('eventual');
  expect((await cluster.command('config', 'get', 'whenAlone')).stdout).toMatch(/block +config set/);
  expect((await cluster.command('status')).stdout.replaceAll(/\s+/g, ' ')).toMatch(
    /config set .*whenAlone continue.*config unset consistency/,
  );
  expectSuccess(await cluster.command('config', 'unset', 'consistency'));
  expect(await query('show understudy.consistency')).toBe('session');
});

test("`config set` does not turn off the TLS that a router's client certificates need", async () => {
  await change('tls.mode', 'on');
  writeFileSync(file(), stringify({ tls: { clientCa: join(cluster.data, 'tls', 'ca.crt') } }));
  await until('the file is read', async () => (await read('tls.clientCa')).source === 'file');
  await expect(change('tls.mode', 'off')).rejects.toThrow('tls.clientCa');
  rmSync(file());
  await change('tls.mode', null);
});

test("`config set` passes on a router's problem with its settings", async () => {
  writeFileSync(file(), 'proxy: { poolSize: plenty }\n');
  await until('the typo is reported', async () => (await api().status()).settingsWarning?.includes('poolSize'));
  expect((await change('proxy.maxHeld', '9')).message).toContain('keeps its previous settings');
  rmSync(file());
});

test.each(['proxy.poolSzie', 'proxi.poolSize', 'routing.poolSize', 'poolSize'])(
  '%s is refused as misspelled',
  async name => {
    await expect(change(name, '30')).rejects.toThrow('did you mean proxy.poolSize?');
  },
);

test.each([
  ['postgres.statement_timeout', "the setting's name is statement_timeout"],
  ['understudy.consistency', "the cluster's setting is consistency"],
])('G19: `config set` refuses %s, which would do nothing', (name, advice) =>
  expect(change(name, '30')).rejects.toThrow(advice),
);
