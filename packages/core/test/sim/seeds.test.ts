import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { expect, it } from 'vitest';
import { runSeed } from './run.ts';

const PROGRAM = [
  '--min-semi-space-size=64',
  '--import',
  'tsx',
  '--conditions=source',
  fileURLToPath(new URL('cli.ts', import.meta.url)),
];

/**
 * Returns the output of `npm run check -- sim` for a range of seeds, including the minimized trace of the first
 * violation. A separate process with a larger young generation is faster than a vitest worker.
 */
async function simulate(first: number, count: number): Promise<string> {
  const running = promisify(execFile)(process.execPath, [
    ...PROGRAM,
    '--seed',
    String(first),
    '--seeds',
    String(count),
  ]);
  const { stdout, stderr } = await running.catch((failed: { stdout: string; stderr: string }) => failed);
  return stdout + stderr;
}

it.each([
  { seed: 101_898, what: 'only a replica outside the cohort hears the primary' },
  { seed: 119_931, what: "the same, while the primary's agent stands still" },
  { seed: 116_314, what: "the primary's machine restarts, and is lost before a commit is asked for" },
  { seed: 117_288, what: 'a replica that has lost the primary does not hear the store either' },
  { seed: 133_847, what: 'the old primary of an asynchronous failover does not start, and is copied' },
  {
    seed: 176_129,
    what: 'the primary is cut off from the store while it starts again, and reuses the ID of a lost commit',
  },
])('regression seed: $what', ({ seed }) => expect(runSeed(seed).violation).toBeNull());

it('10,000 clusters under random faults violate no invariant', async () => {
  for (const output of await Promise.all([simulate(1, 5000), simulate(5001, 5000)])) {
    const [, elections, acknowledgements] =
      / 0 with a violation; (\d+) elections, (\d+) acknowledged/.exec(output) ?? expect.fail(output);
    expect(Number(elections)).toBeGreaterThan(2000);
    expect(Number(acknowledgements)).toBeGreaterThan(100_000);
  }
});
