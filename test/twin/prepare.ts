// Creates the objects of a batch of scenarios on both sides of the differential test.

import { setTimeout as pause } from 'node:timers/promises';
import { frontend } from '@understudy/wire';
import { show } from './compare.ts';
import { type Door, Peer } from './peer.ts';
import { type Names, named, type Scenario } from './scenario.ts';

/** Longer than a router takes to notice new functions. */
const KNOWN_MS = 30_000;

/** Runs each scenario's setup on both sides and waits until the router has loaded the new objects. `refusals` holds each setup's error, or null if it succeeded. */
export async function prepareRuns(
  plain: Door,
  other: Door,
  runs: readonly { readonly scenario: Scenario; readonly names: Names }[],
): Promise<{ readonly refusals: readonly (string | null)[]; readonly usesReplicas: boolean }> {
  const sides = await Promise.all([plain, other].map(async door => (await Peer.login(door, 'postgres', {})).peer));
  const refusals: (string | null)[] = [];
  for (const { scenario, names } of runs) {
    const text = ['begin', ...scenario.setup, 'commit'].map(sql => named(sql, names)).join(';\n');
    const answers = await Promise.all(sides.map(side => side.say([frontend.query(text)], 1)));
    const refusal = answers.flatMap(show).find(line => line.startsWith('E ')) ?? null;
    if (refusal !== null) await Promise.all(sides.map(side => side.say([frontend.query('rollback')], 1)));
    refusals.push(refusal);
  }
  const usesReplicas = await whenKnown(other, sides[1]!);
  for (const side of sides) side.leave();
  return { refusals, usesReplicas };
}

/**
 * Waits until the router's catalog snapshot includes the new objects. Until then it sends statements that use them to the primary, which would hide routing bugs. Once a replica runs the function created last, the others are loaded too.
 *
 * Returns false if even that read does not go to a replica, or if the endpoint is not a router.
 */
async function whenKnown(door: Door, maker: Peer): Promise<boolean> {
  const name = `twin_known_${process.pid}_${Math.trunc(performance.now())}`;
  // The function is never dropped, because that would be another catalog change to wait for.
  await maker.say([frontend.query(`create function ${name}() returns int stable language sql as 'select 1'`)], 1);
  // Use a new session, because one that ran DDL may be kept on the primary.
  const { peer: reader } = await Peer.login(door, 'postgres', {});
  const ask = async (sql: string): Promise<string> => show(await reader.say([frontend.query(sql)], 1)).join(' ');
  try {
    for (const end = performance.now() + KNOWN_MS; performance.now() < end; await pause(50)) {
      await ask(`select ${name}()`);
      const route = await ask('show understudy.last_route');
      if (route.startsWith('E') || route.includes('leads to')) return false;
      if (route.includes('replica')) return true;
    }
    return false;
  } finally {
    reader.leave();
  }
}
