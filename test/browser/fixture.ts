// A cluster and a browser for the tests of one suite.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Browser } from 'playwright-core';
import { afterAll, beforeAll } from 'vitest';
import { TestCluster } from '../support/cluster.ts';
import { isSettled } from '../support/settled.ts';
import { APPEARANCES, launch, openPage } from './browser.ts';

/** Registers the hooks that start and stop both. The result is usable once the suite's `beforeAll` hooks run. */
export function useDashboard() {
  let cluster: TestCluster;
  let browser: Browser;
  let url: string;

  beforeAll(async () => {
    cluster = await TestCluster.start();
    const runtimeFile = readFileSync(join(cluster.data, 'run', 'supervisor.json'), 'utf8');
    url = `http://127.0.0.1:${cluster.httpPort}/#token=${(JSON.parse(runtimeFile) as { token: string }).token}`;
    browser = await launch();
  });
  afterAll(async () => {
    await browser?.close();
    await cluster?.destroy();
  });

  return {
    get cluster() {
      return cluster;
    },
    open: (appearance = APPEARANCES[0]!) => openPage(browser, url, appearance),
    whenSettled: () => cluster.waitForStatus('a settled cluster', isSettled),
  };
}
