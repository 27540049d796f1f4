// npm run docs -- screenshot: the picture of the README. A cluster under traffic loses its primary, and the dashboard
// is looked at a moment later. npm run docs -- screenshot --all DIR: pictures to look at, of a cluster that is idle, in
// a failover, with a replica that stands still and with a full disk (as root), wide and narrow, light and dark.
import { closeSync, mkdirSync, openSync, readFileSync, rmSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import type { Browser } from 'playwright-core';
import { launch, openPage } from '../test/browser/browser.ts';
import { canMount, mountDisks } from '../test/chaos/disks.ts';
import { primaryOf, TestCluster } from '../test/support/cluster.ts';
import { freeze } from '../test/support/freeze.ts';

const PICTURE = 'docs/images/dashboard-failover.png';
const LOOK = { width: 1280, scheme: 'light' } as const;
const SIZES = [
  { width: 1440, height: 900 },
  { width: 390, height: 844 },
];
/** Enough for lines in the charts before the fault, and for the replica that comes back after it. */
const BEFORE_MS = 40_000;
const AFTER_MS = 9000;
/** For the page to be drawn, on a machine that has other work. */
const DRAWN_MS = 6000;

const pause = (ms: number): Promise<void> => new Promise(resolve => setTimeout(resolve, ms));
const { values } = parseArgs({ options: { all: { type: 'string' } } });

const cluster = await TestCluster.start('--replicas', '2');
const browser = await launch();
try {
  if (values.all === undefined) await pictureOfReadme();
  else await allPictures(values.all, browser);
} finally {
  await browser.close();
  await cluster.destroy();
}

function address(): string {
  const { token } = JSON.parse(readFileSync(join(cluster.data, 'run', 'supervisor.json'), 'utf8')) as { token: string };
  return `http://127.0.0.1:${cluster.httpPort}/#token=${token}`;
}

async function pictureOfReadme(): Promise<void> {
  await underTraffic(async () => {
    const { page } = await openPage(browser, address(), LOOK);
    await pause(BEFORE_MS);
    process.kill(primaryOf(await cluster.waitUntilHealthy()).postmasterPid!, 'SIGKILL');
    await pause(AFTER_MS);
    mkdirSync('docs/images', { recursive: true });
    await page.screenshot({ path: PICTURE });
  });
}

async function allPictures(directory: string, on: Browser): Promise<void> {
  mkdirSync(directory, { recursive: true });
  const take = async (name: string): Promise<void> => {
    for (const { width, height } of SIZES) {
      for (const scheme of ['light', 'dark'] as const) {
        const { page } = await openPage(on, address(), { width, scheme });
        await page.setViewportSize({ width, height });
        await pause(DRAWN_MS);
        await page.screenshot({ path: join(directory, `${name}-${width}-${scheme}.png`) });
        await page.close();
      }
    }
  };
  await take('idle');
  await underTraffic(async () => {
    process.kill(primaryOf(await cluster.waitUntilHealthy()).postmasterPid!, 'SIGKILL');
    await take('failover');
    const { members } = await cluster.waitUntilHealthy();
    const thaw = await freeze(cluster, members.find(({ role }) => role === 'replica')!);
    await take('frozen-replica').finally(thaw);
  });
  if (!canMount(cluster.parent))
    return void process.stderr.write('Nothing may be mounted here: no picture of a full disk.\n');
  await cluster.command('down');
  const unmount = mountDisks(cluster);
  await cluster.up();
  const { id } = (await cluster.waitUntilHealthy()).members.find(({ role }) => role === 'replica')!;
  const filler = fill(join(cluster.data, 'members', id, 'filler'));
  await cluster.waitForStatus('a full disk', ({ verdict }) => verdict !== 'healthy');
  await take('full-disk');
  rmSync(filler);
  await cluster.command('down');
  unmount?.();
}

/** Writes until not a byte more fits. */
function fill(path: string): string {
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

/** A few visitors, most of whom read, while something is done. */
async function underTraffic(use: () => Promise<void>): Promise<void> {
  const pool = cluster.pool(8);
  await pool.query('create table posts(id serial primary key, title text)');
  await pool.query("insert into posts(title) select 'Post ' || n from generate_series(1, 1000) n");
  const work = { ended: false };
  const traffic = Array.from({ length: 8 }, (_, i) => visit(pool, i, work));
  try {
    await use();
  } finally {
    work.ended = true;
    await Promise.all(traffic);
    await pool.end();
  }
}

/** One visitor: many reads, and now and then a post. */
async function visit(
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
