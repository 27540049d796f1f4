import { expect, test } from 'vitest';
import { EvidenceWatch } from '../../src/statements/evidence-watch.ts';

test('waiting repeatedly on a stopped cache does not starve the event loop', async () => {
  const watch = new EvidenceWatch({ servers: () => [], open: () => Promise.reject(new Error('nobody')), onLearned: () => undefined });
  watch.stop();
  let others = 0;
  setImmediate(() => (others += 1));
  for (let asked = 0; asked < 3; asked++) await watch.learned(1);
  expect(others).toBe(1);
});
