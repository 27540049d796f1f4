// Warms a router up by a number of statements, because V8 compiles code by how often it has run.

import { performance } from 'node:perf_hooks';
import pg from 'pg';
import type { Endpoint } from '../peers/peer.ts';

export const WARM_UP_STATEMENTS = 25_000;
/** A workload of slow statements would take minutes to reach that number. */
export const MAX_WARM_UP_SECONDS = 20;
const STEP_SECONDS = 2;

async function countStatements(router: Endpoint): Promise<number> {
  const client = new pg.Client(router);
  await client.connect();
  const { rows } = await client.query('SHOW understudy.stats').finally(() => client.end());
  const served = rows.filter(({ name }) => name === 'writes' || name.startsWith('reads.'));
  return served.reduce((sum, { value }) => sum + Number(value), 0);
}

/** Repeats `load` until the router has served enough reads and writes. Says so on stderr if the time ends first. */
export async function warmUpRouter(router: Endpoint, load: (seconds: number) => Promise<unknown>): Promise<void> {
  const [before, deadlineAtMs] = [await countStatements(router), performance.now() + 1000 * MAX_WARM_UP_SECONDS];
  let count = 0;
  while (count < WARM_UP_STATEMENTS && performance.now() < deadlineAtMs) {
    await load(STEP_SECONDS);
    count = (await countStatements(router)) - before;
  }
  if (count < WARM_UP_STATEMENTS) process.stderr.write(`The warm-up has ended after only ${count} statements.\n`);
}
