// Takes screenshots of the dashboard.
//
// `npm run docs -- screenshot` takes the README's image, shortly after a cluster under load loses its primary.
// `npm run docs -- screenshot --all DIR` takes images for review: an idle cluster, a failover, a frozen replica and a
// full disk (needs root), each wide and narrow, light and dark.
import { closeSync, mkdirSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import type { Browser } from 'playwright-core';
import { launch, openPage } from '../test/browser/browser.ts';
import { canMount, mountDisks } from '../test/chaos/disks.ts';
import { primaryOf, TestCluster } from '../test/support/cluster.ts';
import { freeze } from '../test/support/freeze.ts';

const README_IMAGE = 'docs/images/dashboard-failover.png';
const README_PAGE_OPTIONS = { width: 1280, scheme: 'light' } as const;
const SIZES = [
  { width: 1440, height: 900 },
  { width: 390, height: 844 },
];
/** Long enough for the charts to fill before the fault, and for the failed member to rejoin after it. */
const BEFORE_MS = 40_000;
const AFTER_MS = 9000;
/** Time allowed for the page to render on a busy machine. */
const RENDER_MS = 6000;

const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));
const { values } = parseArgs({ options: { all: { type: 'string' } } });

const cluster = await TestCluster.start('--replicas', '2');
const browser = await launch();
try {
  if (values.all === undefined) await captureReadmeImage();
  else await captureAll(values.all, browser);
} finally {
  await browser.close();
  await cluster.destroy();
}

function dashboardUrl(): string {
  const { token } = JSON.parse(readFileSync(join(cluster.data, 'run', 'supervisor.json'), 'utf8')) as { token: string };
  return `http://127.0.0.1:${cluster.httpPort}/#token=${token}`;
}

async function captureReadmeImage(): Promise<void> {
  await withTraffic(async () => {
    const { page } = await openPage(browser, dashboardUrl(), README_PAGE_OPTIONS);
    await pause(BEFORE_MS);
    process.kill(primaryOf(await cluster.waitUntilHealthy()).postmasterPid!, 'SIGKILL');
    await pause(AFTER_MS);
    mkdirSync('docs/images', { recursive: true });
    await page.screenshot({ path: README_IMAGE });
  });
}

async function captureAll(directory: string, on: Browser): Promise<void> {
  mkdirSync(directory, { recursive: true });
  const take = async (name: string): Promise<void> => {
    for (const { width, height } of SIZES) {
      for (const scheme of ['light', 'dark'] as const) {
        const { page } = await openPage(on, dashboardUrl(), { width, scheme });
        await page.setViewportSize({ width, height });
        await pause(RENDER_MS);
        await page.screenshot({ path: join(directory, `${name}-${width}-${scheme}.png`) });
        await page.close();
      }
    }
  };
  await take('idle');
  await withTraffic(async () => {
    process.kill(primaryOf(await cluster.waitUntilHealthy()).postmasterPid!, 'SIGKILL');
    await take('failover');
    const { members } = await cluster.waitUntilHealthy();
    const thaw = await freeze(cluster, members.find(({ role }) => role === 'replica')!);
    await take('frozen-replica').finally(thaw);
  });
  if (!canMount(cluster.parent))
    return void process.stderr.write('Cannot mount file systems here; skipping the full-disk screenshot.\n');
  await cluster.command('down');
  const unmount = mountDisks(cluster);
  await cluster.up();
  const { id } = (await cluster.waitUntilHealthy()).members.find(({ role }) => role === 'replica')!;
  const filler = fillDisk(join(cluster.data, 'members', id, 'filler'));
  await cluster.waitForStatus('a full disk', ({ verdict }) => verdict !== 'healthy');
  await take('full-disk');
  rmSync(filler);
  await cluster.command('down');
  unmount?.();
}

/** Writes to `path` until the disk is full, and returns `path`. */
function fillDisk(path: string): string {
  const file = openSync(path, 'w');
  for (let block = Buffer.alloc(1024 ** 2); block.length > 0; ) {
    try {
      writeSync(file, block);
    } catch {
      block = block.subarray(0, block.length >> 1);
    }
  }
  closeSync(file);
  return path;
}

/** Runs `use` while several clients generate a read-heavy load. */
async function withTraffic(use: () => Promise<void>): Promise<void> {
  const pool = cluster.pool(8);
  await pool.query('create table posts(id serial primary key, title text)');
  await pool.query("insert into posts(title) select 'Post ' || n from generate_series(1, 1000) n");
  const work = { ended: false };
  const traffic = Array.from({ length: 8 }, (_, i) => runClient(pool, i, work));
  try {
    await use();
  } finally {
    work.ended = true;
    await Promise.all(traffic);
    await pool.end();
  }
}

/** Simulates one client that mostly reads and occasionally inserts a post. */
async function runClient(
  pool: ReturnType<TestCluster['pool']>,
  seed: number,
  work: { readonly ended: boolean },
): Promise<void> {
  for (let n = seed; !work.ended; n++) {
    if (n % 60 === 0) await pool.query('insert into posts(title) values ($1)', [`Post ${n}`]).catch(() => undefined);
    await pool.query('select id, title from posts where id = $1', [1 + (n % 1000)]).catch(() => undefined);
    await pause(15);
  }
}
