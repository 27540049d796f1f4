import { describe, expect, test } from 'vitest';
import { debianVersion } from '../apps/software.ts';
import { has, reportMissing } from '../support/requirements.ts';
import { FAULTS } from './faults.ts';
import { type LedgerEntry, runLedger } from './run.ts';
import type { Route } from './servers.ts';
import { isHarmed } from './verdict.ts';
import { COMMITTED, WRITERS } from './writers.ts';

const select = <Item extends { name: string }>(items: readonly Item[], names: readonly string[]): Item[] =>
  items.filter(({ name }) => names.includes(name));

function play(route: Route, faults: readonly string[], names: readonly string[]): Promise<readonly LedgerEntry[]> {
  const writers = select(WRITERS, names);
  for (const { build } of writers) build?.();
  return runLedger({ route, writers, faults: select(FAULTS, faults) });
}

/** These drivers ignore the errors of their own requests. */
const CARELESS = ['pdo', 'dbd-pg', 'odbc'];
const packages = select(WRITERS, CARELESS).flatMap(({ software }) => software.debian ?? []);

test.runIf(has('dpkg-query') && reportMissing(packages.filter(name => debianVersion(name) === null)))(
  'G2, G9: PDO, DBD::Pg and psqlODBC report a commit exactly if it is stored',
  async () => {
    const entries = await play('no-replay', ['kill'], CARELESS);
    expect(entries.filter(isHarmed)).toEqual([]);
    const lostAtDeallocate = entries.filter(
      ({ request, outcome }) => request.includes('DEALLOCATE') && outcome !== COMMITTED,
    );
    expect(new Set(lostAtDeallocate.map(({ writer }) => writer.name))).toEqual(new Set(CARELESS));
  },
);

describe.runIf(has('php', 'laravel', 'go', 'lib/pq'))('libraries that recover by themselves', () => {
  test('G9, G18: Laravel works again after it has lost a nested transaction', async () => {
    const entries = await play('no-replay', ['kill'], ['laravel-nested']);
    expect(entries.filter(isHarmed)).toEqual([]);
    expect(entries.find(({ request }) => request.includes('credits'))?.outcome).toMatch(/40001/);
  });

  test("G9: Laravel and lib/pq store a write once after a proxy's stop, and after an outage in its commit", async () => {
    const entries = await play('replay', ['outage-in-commit', 'proxy-stop'], ['laravel-autocommit', 'pq-autocommit']);
    expect(entries.filter(isHarmed)).toEqual([]);
    expect(entries.map(({ outcome }) => outcome === COMMITTED)).toEqual([false, false, true, true]);
  });
});
