import { expect, test } from 'vitest';
import { CatalogPoller } from '../../src/catalog/catalog-poller.ts';

test('waiting repeatedly on a stopped poller does not starve the event loop', async () => {
  const poller = new CatalogPoller({
    servers: () => [],
    open: () => Promise.reject(new Error('nobody')),
    onUpdate: () => undefined,
    onReadability: () => undefined,
  });
  poller.stop();
  let others = 0;
  setImmediate(() => (others += 1));
  for (let calls = 0; calls < 3; calls++) await poller.waitForLoad(1);
  expect(others).toBe(1);
});
