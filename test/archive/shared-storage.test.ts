import { beforeAll, test, vi } from 'vitest';
import { BUCKET_ENV } from '../../packages/archive/test/imitated-bucket.ts';
import { EVENTS, runScenario } from './scenario.ts';
import { loadArchiveCode } from './world.ts';

beforeAll(() => {
  for (const [name, value] of Object.entries(BUCKET_ENV)) vi.stubEnv(name, value);
});

test('G8, G12: foreign objects stay, and promised moments restore despite cold and expired objects', async () => {
  await runScenario({ code: await loadArchiveCode(), seed: 1, steps: ['foreign', 'cold', 'lifecycle', 'refusal'] });
});

test.for([2, 3, 4])('the same holds for each event of the storage, with seed %i', { tags: 'slow' }, async seed => {
  await runScenario({ code: await loadArchiveCode(), seed, steps: seed % 2 ? EVENTS : EVENTS.toReversed() });
});
