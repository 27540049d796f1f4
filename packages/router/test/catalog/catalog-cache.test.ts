import { expect, test } from 'vitest';
import { CatalogCache } from '../../src/catalog/catalog-cache.ts';

test('waiting repeatedly on a stopped cache does not starve the event loop', async () => {
  const cache = new CatalogCache({
    servers: () => [],
    open: () => Promise.reject(new Error('nobody')),
    onUpdate: () => undefined,
  });
  cache.stop();
  let others = 0;
  setImmediate(() => (others += 1));
  for (let calls = 0; calls < 3; calls++) await cache.waitForLoad(1);
  expect(others).toBe(1);
});
