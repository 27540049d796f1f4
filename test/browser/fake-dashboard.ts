// Serves the built dashboard on a fake cluster, for the tests that need no PostgreSQL.

import { fileURLToPath } from 'node:url';
import type { Browser } from 'playwright-core';
import { afterAll, beforeAll, onTestFinished } from 'vitest';
import { FakeCluster } from '../../packages/dashboard/dev/fake-cluster.ts';
import { SCENARIOS, type ScenarioName } from '../../packages/dashboard/dev/scenarios.ts';
import { createApi } from '../../packages/server/src/api/create.ts';
import { serveApi } from '../../packages/server/src/api/serve.ts';
import { launch, openPage } from './browser.ts';

const TICK_MS = 100;
const DASHBOARD_DIRECTORY = fileURLToPath(new URL('../../packages/dashboard/dist', import.meta.url));

/** Registers the hooks of a browser. The result opens a locked page, which is closed when the test ends. */
export function useFakeDashboard() {
  let browser: Browser;
  beforeAll(async () => {
    browser = await launch();
  });
  afterAll(() => browser?.close());

  return async (scenario: ScenarioName, prepare?: (cluster: FakeCluster) => void) => {
    const cluster = new FakeCluster(Date.now);
    prepare?.(cluster);
    SCENARIOS[scenario](cluster, () => undefined);
    const traffic = setInterval(() => cluster.simulateTraffic(TICK_MS), TICK_MS);
    const app = createApi(cluster, { host: '127.0.0.1', dashboardDirectory: DASHBOARD_DIRECTORY, version: 'test' });
    const server = await serveApi(app, { host: '127.0.0.1', port: 0 });
    const opened = await openPage(browser, `http://127.0.0.1:${server.port}/`, { width: 1440, scheme: 'light' });
    onTestFinished(async () => {
      clearInterval(traffic);
      await opened.page.close();
      await server.close();
    });
    await opened.page.emulateMedia({ reducedMotion: 'reduce' });
    return { ...opened, cluster };
  };
}
