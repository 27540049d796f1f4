import { beforeAll, expect, onTestFinished, test, vi } from 'vitest';
import { BUCKET_ENV, ImitatedBucket } from '../../packages/archive/test/imitated-bucket.ts';
import { EVENTS, runScenario } from './scenario.ts';
import { loadArchiveCode, World } from './world.ts';

beforeAll(() => {
  for (const [name, value] of Object.entries(BUCKET_ENV)) vi.stubEnv(name, value);
});

test('G8, G12: foreign objects stay, and promised moments restore despite cold and expired objects', async () => {
  await runScenario({ code: await loadArchiveCode(), seed: 1, steps: ['foreign', 'cold', 'lifecycle', 'refusal'] });
});

test("G12: a replica's backup ends where its replay had got to, and needs no older object", async () => {
  const world = new World(await loadArchiveCode(), await ImitatedBucket.start());
  onTestFinished(() => world.close());
  await world.start(false);
  await world.runArchiver({ takesBackup: true });
  await world.write(false);
  await world.runArchiver();
  const { objects } = world.bucket;
  const older = new Set(objects.values());
  world.bucket.intercept = async ({ method, key }) => {
    if (method === 'PUT' && key.includes('base.tar.000000')) await world.write(false).then(() => world.waitForReplay());
    return undefined;
  };
  await world.runArchiver({ takesBackup: true });
  for (const [key, object] of objects) if (older.has(object)) objects.delete(key);
  const backups = await world.listBackups();
  expect(backups).toMatchObject([{ from: 'n2' }]);
  await world.assertRestores(backups[0]!.endedAtMs, backups[0]!.id);
});

test.for([2, 3, 4])('the same holds for each event of the storage, with seed %i', { tags: 'slow' }, async seed => {
  await runScenario({ code: await loadArchiveCode(), seed, steps: seed % 2 ? EVENTS : EVENTS.toReversed() });
});
