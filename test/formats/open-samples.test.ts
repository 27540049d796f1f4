// Opens everything that an earlier release has stored, without a server. See docs/internals/formats.md.

import { globSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { deserialize, serialize } from 'node:v8';
import { gzipSync, zstdDecompressSync } from 'node:zlib';
import { DEFAULT_SETTINGS, type ServerSpec } from '@understudy/postgres/config';
import { memberPaths } from '@understudy/postgres/formats';
import { hasForcedCronWorkers } from '@understudy/postgres/instance';
import { describe, expect, test } from 'vitest';
import { PromisedTermFile } from '../../packages/agent/src/state/promise-file.ts';
import { checkArchive } from '../../packages/archive/src/index.ts';
import { loadReplicationSettings, readManagedConfig } from '../../packages/postgres/src/config/settings-files.ts';
import { readFormerPrimarySlots } from '../../packages/postgres/src/formats/slot-files.ts';
import { inspectClusterDirectory } from '../../packages/server/src/cluster-dir/directory.ts';
import { readImportStatus } from '../../packages/server/src/cluster-dir/import-status.ts';
import { clusterPaths } from '../../packages/server/src/cluster-dir/paths.ts';
import { readSecrets } from '../../packages/server/src/cluster-dir/secrets.ts';
import { readPersistedMemberState, readRouterView } from '../../packages/server/src/cluster-dir/state-copy.ts';
import { readImportRecord } from '../../packages/server/src/provision/import-record.ts';
import { EventLog } from '../../packages/server/src/status/event-log.ts';
import {
  parseMemberSettings,
  parseRemoteEvent,
  parseRouterHeartbeat,
  parseRouterReport,
} from '../../packages/server/src/supervisor/proxy-messages.ts';
import { readStateFile } from '../../packages/store/src/embedded.ts';
import { EtcdKeyCache } from '../../packages/store/src/etcd/key-cache.ts';
import type { EtcdKeyValue } from '../../packages/store/src/etcd/values.ts';
import { CREDENTIALS } from '../support/postgres-fixture.ts';
import { copySample, openSampleArchive, readJson } from './samples.ts';

describe('an archive', () => {
  test.each([
    ['plain', ['full', 'incremental'], 1],
    ['encrypted', ['full'], 2],
  ] as const)('that is %s is intact, and leads to its newest state', async (name, kinds, timeline) => {
    const { archive } = await openSampleArchive(name);
    const backups = await archive.listBackups();
    expect(backups.map(({ basedOn }) => (basedOn ? 'incremental' : 'full'))).toEqual(kinds);
    expect((await checkArchive(archive)).problems).toEqual([]);
    const result = await archive.planRecovery({ kind: 'newest' });
    expect(result.ok && result.plan.segments.at(-1)?.parts.at(-1)?.timeline).toBe(timeline);
    for (const { id, endedAtMs } of backups)
      expect((await archive.planRecovery({ kind: 'backup', id, atMs: endedAtMs })).ok).toBe(true);
  });

  test('whose objects are compressed with gzip is intact', async () => {
    const { archive, directory } = await openSampleArchive('plain');
    for (const path of globSync(join(directory, '**', '*.zst'))) {
      writeFileSync(path.replace(/zst$/, 'gz'), gzipSync(zstdDecompressSync(readFileSync(path)), { level: 1 }));
      rmSync(path);
    }
    for (const path of globSync(join(directory, '**', 'backup.json')))
      writeFileSync(path, readFileSync(path, 'utf8').replaceAll('.zst', '.gz'));
    expect(await archive.listBackups()).toHaveLength(2);
    expect((await checkArchive(archive)).problems).toEqual([]);
    expect((await archive.planRecovery({ kind: 'newest' })).ok).toBe(true);
  });
});

describe("a cluster's directory", () => {
  test('has its marker, state, secrets, events and records of the members', async () => {
    const paths = clusterPaths(join(copySample('encrypted'), 'cluster'));
    expect(await inspectClusterDirectory(paths)).toEqual({ kind: 'ours', marker: readJson(paths.marker) });
    expect(await readSecrets(paths.secrets)).toEqual(readJson(paths.secrets));
    const { state } = await readStateFile(paths.state);
    expect(state).toEqual(readJson(paths.state)['state']);
    expect(state).toMatchObject({
      rule: { term: 2, primary: 'n2', established: true },
      archive: { to: '/srv/shop/archive', keyFile: '/srv/shop/key.txt', begun: true },
      settings: { values: { 'proxy.poolSize': '17' } },
      postgres: { values: { work_mem: '5MB' } },
    });
    const events = readFileSync(paths.events, 'utf8').trim().split('\n');
    expect(new EventLog(paths.events).eventsAfter(0, 1000)).toEqual(events.map(line => JSON.parse(line)));
    const member = join(paths.members, 'n1');
    expect(new PromisedTermFile(member).term).toBe(2);
    expect((await readFormerPrimarySlots(memberPaths(member))).get('understudy_n2')).toBe(0x100_5120n);
  });

  test('has an understudy.conf with the replication settings', async () => {
    expect(await loadReplicationSettings(copySample('encrypted'))).toMatchObject({
      synchronousNames: { names: ['n1_t2'] },
    });
  });

  test('has an understudy.conf without a checksum, which does not count as edited', async () => {
    const dataDirectory = copySample('encrypted');
    const paths = { ...memberPaths(dataDirectory), dataDirectory };
    const provider = { version: { major: 18 } };
    const spec = { paths, provider, settings: DEFAULT_SETTINGS, credentials: CREDENTIALS } as ServerSpec;
    const text = (await readManagedConfig(spec)).wanted.replace(/^# checksum: .*\n/m, '');
    writeFileSync(join(dataDirectory, 'understudy.conf'), text);
    expect(await readManagedConfig(spec)).toEqual({ text, wanted: text });
  });

  test("has a configuration that forced pg_cron's background workers", async () => {
    const directory = copySample('encrypted');
    const write = (line: string): void =>
      writeFileSync(join(directory, 'postgresql.conf'), `${line}\ninclude 'understudy.conf'\n`);
    write("cron.use_background_workers = 'on'");
    expect(await hasForcedCronWorkers(directory)).toBe(true);
    write("cron.host = ''");
    expect(await hasForcedCronWorkers(directory)).toBe(false);
  });
});

describe('a cluster on several machines', () => {
  const PREFIX = '/understudy/main/';

  test('has its state, reports and messages in etcd', () => {
    const keys = new EtcdKeyCache(PREFIX);
    const parsers: Record<string, (content: unknown) => unknown> = {
      heartbeats: parseRouterHeartbeat,
      news: parseRemoteEvent,
      routers: parseRouterReport,
      settings: parseMemberSettings,
    };
    const parsed: Record<string, unknown> = {};
    keys.watchTopicMessages(({ topic, content }) => (parsed[topic] = parsers[topic]!(content)));
    keys.applySnapshot(readJson<{ kvs: EtcdKeyValue[] }>(copySample('etcd'), 'keys.json').kvs, false);
    expect(keys.unreadableKeys).toEqual([]);
    expect(keys.cache.state?.state.rule).toMatchObject({ term: 2, primary: 'n2' });
    expect([...keys.cache.reportedMemberIds]).toEqual(['n1', 'n2']);
    expect(parsed).toMatchObject({
      heartbeats: { clients: 0 },
      news: { message: expect.any(String) },
      routers: { address: { port: 5440 }, status: { pid: expect.any(Number) } },
      settings: { role: 'members' },
    });
  });

  test('has copies of the state on a member and on a proxy', () => {
    const directory = copySample('etcd');
    const state = { rule: { term: 2, primary: 'n2' } };
    expect(readPersistedMemberState(clusterPaths(join(directory, 'n1')), 'n1')).toMatchObject({
      savedState: state,
      promisedTerm: 2,
    });
    expect(readRouterView(clusterPaths(join(directory, 'p1')), PREFIX)).toMatchObject({ state, reports: [{}, {}] });
  });
});

describe.each(['physical', 'logical'])('an interrupted %s import', method => {
  function openImport() {
    const paths = clusterPaths(join(copySample('imports'), method));
    return { paths, stored: deserialize(Buffer.from(readFileSync(paths.importRecord, 'utf8'), 'base64')) };
  }

  test('is read whole', async () => {
    const { paths, stored } = openImport();
    const record = await readImportRecord(paths);
    expect(record).toEqual(stored.record);
    expect(record?.plan.logicalCopy === null).toBe(method === 'physical');
    expect(readImportStatus(paths)?.phase).toBe('following');
  });

  test.each([
    ['server', 'displayAddress'],
    ['access', 'rights'],
    ['progress', method === 'logical' ? 'definitions' : 'cutover'],
  ])('is refused if %s.%s has another name', async (part, field) => {
    const { paths, stored } = openImport();
    const { [field]: renamed, ...others } = stored.record[part];
    stored.record[part] = { ...others, renamed };
    writeFileSync(paths.importRecord, serialize(stored).toString('base64'));
    await expect(readImportRecord(paths)).rejects.toMatchObject({
      code: 'format-unknown',
      message: expect.stringContaining(`${part}.${field}`),
    });
  });
});
