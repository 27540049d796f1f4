import { DEFAULT_SETTINGS, withSettings } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { toRouterSettings } from '../src/options.ts';

test.each(['holdTimeoutMs', 'queueTimeoutMs', 'serverIdleMs'] as const)('G19: proxy.%s 0 means never', name => {
  const timeoutMs = toRouterSettings(withSettings(DEFAULT_SETTINGS, [[`proxy.${name}`, 0]]))[name];
  expect(timeoutMs).toBeGreaterThan(7 * 86_400_000);
  // A longer timer of Node.js fires at once.
  expect(timeoutMs).toBeLessThan(2 ** 31);
});
