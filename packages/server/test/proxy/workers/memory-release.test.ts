import { execFileSync } from 'node:child_process';
import { expect, it } from 'vitest';

const MODULE = new URL('../../../src/proxy/workers/memory-release.ts', import.meta.url);
/** Runs in a process of its own, because the size of the test runner's heap depends on other tests. */
const SCRIPT = `
  import { getHeapSpaceStatistics } from 'node:v8';
  const release = (await import('${MODULE}')).createMemoryRelease();
  const youngMegabytes = () => getHeapSpaceStatistics().find(each => each.space_name === 'new_space').space_size / 2 ** 20;
  const live = [];
  for (let i = 0; youngMegabytes() < 32; i++) live[i % 20_000] = Array.from({ length: 8 }, () => ({ i }));
  live.length = 0;
  await release();
  console.log(youngMegabytes());`;

it('shrinks a young generation that has grown under load', () => {
  const args = ['--import', 'tsx', '--input-type=module', '--eval', SCRIPT];
  expect(Number(execFileSync(process.execPath, args, { encoding: 'utf8', timeout: 60_000 }))).toBeLessThan(16);
});
