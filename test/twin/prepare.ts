// Creates the objects of a batch of scenarios on both sides of the differential test.

import { setTimeout as pause } from 'node:timers/promises';
import { frontend } from '@understudy/wire';
import { formatMessages } from './compare.ts';
import { fillPlaceholders, type Placeholders, type Scenario } from './scenario.ts';
import { type TwinEndpoint, WireClient } from './wire-client.ts';

/** Longer than a router takes to notice new functions. */
const CATALOG_TIMEOUT_MS = 30_000;

/**
 * Runs each scenario's setup on both sides and waits until the router has loaded the new objects. `refusals` holds each
 * setup's error, or null if it succeeded.
 */
export async function prepareRuns(
  plain: TwinEndpoint,
  other: TwinEndpoint,
  runs: readonly { readonly scenario: Scenario; readonly names: Placeholders }[],
  migrations: TwinEndpoint = other,
): Promise<{ readonly refusals: readonly (string | null)[]; readonly usesReplicas: boolean }> {
  const sides = await Promise.all(
    [plain, migrations].map(async endpoint => (await WireClient.login(endpoint, 'postgres', {})).peer),
  );
  const refusals: (string | null)[] = [];
  for (const { scenario, names } of runs) {
    const text = ['begin', ...scenario.setup, 'commit'].map(sql => fillPlaceholders(sql, names)).join(';\n');
    const responses = await Promise.all(sides.map(side => side.send([frontend.encodeQuery(text)], 1)));
    const refusal = responses.flatMap(formatMessages).find(line => line.startsWith('E ')) ?? null;
    if (refusal !== null) await Promise.all(sides.map(side => side.send([frontend.encodeQuery('rollback')], 1)));
    refusals.push(refusal);
  }
  const usesReplicas = await waitForCatalogRefresh(other, sides[1]!);
  for (const side of sides) side.disconnect();
  return { refusals, usesReplicas };
}

/**
 * Waits until the router's catalog snapshot includes the new objects. Until then it sends statements that use them to
 * the primary, which would hide routing bugs. Once a replica runs the function created last, the others are loaded too.
 *
 * Returns false if even that read does not go to a replica, or if the endpoint is not a router.
 */
async function waitForCatalogRefresh(endpoint: TwinEndpoint, creator: WireClient): Promise<boolean> {
  const name = `twin_known_${process.pid}_${Math.trunc(performance.now())}`;
  // The function is never dropped, because that would be another catalog change to wait for.
  await creator.send(
    [frontend.encodeQuery(`create function ${name}() returns int stable language sql as 'select 1'`)],
    1,
  );
  // Use a new session, because one that ran DDL may be kept on the primary.
  const { peer: reader } = await WireClient.login(endpoint, 'postgres', {});
  const query = async (sql: string): Promise<string> =>
    formatMessages(await reader.send([frontend.encodeQuery(sql)], 1)).join(' ');
  try {
    for (const end = performance.now() + CATALOG_TIMEOUT_MS; performance.now() < end; await pause(50)) {
      await query(`select ${name}()`);
      const route = await query('show understudy.last_route');
      if (route.startsWith('E') || route.includes('leads to')) return false;
      if (route.includes('replica')) return true;
    }
    return false;
  } finally {
    reader.disconnect();
  }
}
