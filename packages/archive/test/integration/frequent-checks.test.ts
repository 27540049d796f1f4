// The checks that run every few seconds or every minute must not list the archive, whose size has no limit.

import { afterAll, beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { createSandbox, type Sandbox, startPrimary } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { Archive } from '../../src/archive.ts';
import { InventoryCache } from '../../src/inventory-cache.ts';
import { DirectoryStorage } from '../../src/storage/directory.ts';
import { TestArchiver } from './archiver-fixture.ts';

let sandbox: Sandbox;
let storage: DirectoryStorage;
let writer: TestArchiver;
let primary: Awaited<ReturnType<Sandbox['member']>>;

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
  primary = await sandbox.member('n1', 30, { operatorSettings: { summarize_wal: 'on' } });
  await startPrimary(primary);
  storage = Object.assign(new DirectoryStorage(`${sandbox.directory}/archive`), { flushIntervalMs: 100 });
  writer = new TestArchiver(sandbox, storage, primary);
  await writer.catchUp().finally(() => writer.stop());
});
afterAll(() => sandbox?.close());

test('a backup of a server with summarize_wal is full, and its event says why', () => {
  expect(writer.events).toMatchObject([{ kind: 'backup-taken', message: expect.stringContaining('deleted rows') }]);
});

test("a replica's machine shows the writer's window without listing backups or WAL", async () => {
  const own = new DirectoryStorage(storage.displayName);
  const { calls } = vi.spyOn(own, 'list').mock;
  const reader = new TestArchiver(sandbox, own, primary, false);
  onTestFinished(() => reader.stop());
  await until('the window', () => reader.status?.oldestAtMs);
  expect(reader.status).toMatchObject({ oldestAtMs: writer.status!.oldestAtMs, backups: 1, why: null });
  expect(calls.flat().filter(prefix => prefix !== 'periods/')).toEqual([]);
});

test('the writer lists a large archive again after an hour, or after a command has changed it', async () => {
  vi.useFakeTimers({ toFake: ['performance'] });
  onTestFinished(() => void vi.useRealTimers());
  const archive = (await Archive.openIfExists(storage))!;
  vi.spyOn(archive, 'readInventory').mockResolvedValue({ ...(await archive.readInventory()), objectCount: 250_000 });
  const cache = new InventoryCache({ retentionMs: 1e9, backupIntervalMs: 1e9 });
  const hasListed = async (afterMs: number): Promise<boolean> => {
    vi.advanceTimersByTime(afterMs);
    return (await cache.refresh(archive)) !== null;
  };
  expect([await hasListed(0), await hasListed(3_599_000), await hasListed(1000)]).toEqual([true, false, true]);
  await archive.recordRevision();
  expect([await hasListed(0), await hasListed(0)]).toEqual([true, false]);
});
