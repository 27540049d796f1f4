// Takes screenshots of the dashboard.
//
// `npm run docs -- screenshot [--to DIR]` takes the images of the docs, wide and narrow: a cluster under load shortly
// after it lost its primary, and a chapter of the tour.
// `npm run docs -- screenshot --all DIR` takes images for review: an idle cluster, a failover, a frozen replica and a
// full disk (needs root), each wide and narrow, light and dark.
import { closeSync, mkdirSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import type { Browser, Page } from 'playwright-core';
import { launch, openPage, SCREEN_SIZES } from '../test/browser/browser.ts';
import { canMount, mountDisks } from '../test/chaos/disks.ts';
import { primaryOf, TestCluster } from '../test/support/cluster.ts';
import { freeze } from '../test/support/freeze.ts';

/** Long enough for the charts to fill before the fault, and for the failed member to rejoin after it. */
const BEFORE_MS = 25_000;
const AFTER_MS = 6000;
/** Time allowed for the page to render on a busy machine. */
const RENDER_MS = 6000;

const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));
const { values } = parseArgs({ options: { all: { type: 'string' }, to: { type: 'string', default: 'docs/images' } } });

const cluster = await TestCluster.start();
const browser = await launch();
try {
  if (values.all === undefined) await captureDocsImages(values.to);
  else await captureAll(values.all, browser);
} finally {
  await browser.close();
  await cluster.destroy();
}

function dashboardUrl(): string {
  const { token } = JSON.parse(readFileSync(join(cluster.data, 'run', 'supervisor.json'), 'utf8')) as { token: string };
  return `http://127.0.0.1:${cluster.httpPort}/#token=${token}`;
}

/** Both sizes are open at once, so that they show the same failover. */
async function captureDocsImages(directory: string): Promise<void> {
  const pages: Page[] = [];
  for (const size of SCREEN_SIZES) {
    const { page } = await openPage(browser, dashboardUrl(), { width: size.width, scheme: 'light' });
    await page.setViewportSize(size);
    // Without a GPU, the animations would use the CPU cores that the cluster needs.
    await page.emulateMedia({ reducedMotion: 'reduce' });
    pages.push(page);
  }
  const [wide, narrow] = pages as [Page, Page];
  const take = async (name: string): Promise<void> => {
    // The picture of the failover reaches below the charts, which the first screen would cut off.
    const { y, height } = (await wide.locator('main').boundingBox())!;
    const clip = { x: 0, y: 0, width: SCREEN_SIZES[0].width, height: y + height + 8 };
    await wide.screenshot({
      path: join(directory, `dashboard-${name}.png`),
      ...(name === 'failover' && { fullPage: true, clip }),
    });
    await narrow.screenshot({ path: join(directory, `dashboard-${name}-narrow.png`) });
  };
  await withTraffic(async () => {
    await pause(BEFORE_MS);
    process.stdout.write((await cluster.command('test', 'kill-primary')).stdout);
    await pause(AFTER_MS);
    await take('failover');
  });
  for (const page of pages) {
    await page.getByRole('button', { name: 'Guided tour' }).click();
    await page.getByRole('button', { name: 'Adding a replica' }).click();
  }
  await wide.locator('[data-play]').click();
  for (const page of pages) await page.locator('.conclusion').waitFor();
  await pause(RENDER_MS);
  await wide.mouse.move(0, 0);
  await take('tour');
}

async function captureAll(directory: string, on: Browser): Promise<void> {
  mkdirSync(directory, { recursive: true });
  const take = async (name: string): Promise<void> => {
    for (const { width, height } of SCREEN_SIZES) {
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
  for (let block = Buffer.alloc(1024 ** 2); block.length > 0;) {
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
