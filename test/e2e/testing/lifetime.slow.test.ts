import { type ChildProcess, spawn } from 'node:child_process';
import { chmodSync, mkdtempSync, readdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { startCluster } from '../../../packages/server/src/testing/index.ts';
import { findProcessesUsing } from '../../support/leaks.ts';
import { waitForExit } from '../../support/program.ts';
import { until } from '../../support/wait.ts';

const PACKAGE = fileURLToPath(new URL('../../../packages/server', import.meta.url));
let parent: string;

beforeEach(() => {
  parent = mkdtempSync(join(tmpdir(), 'l-'));
  chmodSync(parent, 0o755);
  vi.stubEnv('TMPDIR', parent);
});
afterEach(() => vi.unstubAllEnvs());

const listClusters = (): string[] => readdirSync(parent).filter(name => name.startsWith('understudy-'));
const listLeftovers = (): unknown[] => [...listClusters(), ...findProcessesUsing(parent)];

/** Runs a CommonJS program that starts a cluster and never stops it. */
function spawnConsumer(afterStart: string): ChildProcess {
  const program = `require('pg-understudy/testing').startCluster({ replicas: 0 }).then(() => { ${afterStart} })`;
  return spawn(process.execPath, ['-e', program], { cwd: PACKAGE, detached: true });
}

it('gives concurrent clusters different ports, ignores the environment, and removes them', async () => {
  vi.stubEnv('UNDERSTUDY_PORT', '1');
  vi.stubEnv('POSTGRES_DB', 'other');
  const clusters = await Promise.all([startCluster({ replicas: 0 }), startCluster({ replicas: 0 })]);
  const urls = clusters.map(({ url }) => new URL(url));
  expect(urls[0]!.port).not.toBe(urls[1]!.port);
  expect(urls[0]!.pathname).toBe('/postgres');
  await clusters[0].reset();
  expect(await clusters[0].killPrimary()).toBe('n1');
  await expect(clusters[0].setLag(5)).rejects.toThrow('no replica is running');
  await Promise.all([clusters[0].stop(), clusters[0].stop(), clusters[1][Symbol.asyncDispose]()]);
  expect(listLeftovers()).toEqual([]);
  await expect(clusters[0].reset()).rejects.toThrow('was stopped');
});

it.each(['starting', 'running'])('removes a %s cluster whose test process group is killed', async phase => {
  const consumer = spawnConsumer("console.log('up'); setInterval(() => {}, 1000)");
  let isUp = false;
  consumer.stdout!.once('data', () => (isUp = true));
  await until(phase, () => (phase === 'running' ? isUp : findProcessesUsing(parent).length > 0));
  process.kill(-consumer.pid!, 'SIGKILL');
  await until('the removal', () => listLeftovers().length === 0);
});

it('lets a process end that has not stopped its cluster', async () => {
  expect(await waitForExit(spawnConsumer(''), '', 120_000)).toMatchObject({ code: 0, stderr: '' });
  await until('the removal', () => listLeftovers().length === 0);
});

it('says why a cluster does not start, and leaves nothing', async () => {
  const init = join(parent, 'broken.sql');
  writeFileSync(init, 'select 1;\nselect * from missing;\n');
  await expect(startCluster({ init })).rejects.toThrow(/broken\.sql failed at line 2.*missing/s);
  await expect(startCluster({ replicas: 99 })).rejects.toThrow(/replicas .*15/);
  await expect(startCluster({ replica: 1 } as never)).rejects.toThrow('no option "replica"');
  expect(listLeftovers()).toEqual([]);
});
