import { describe, expect, test } from 'vitest';
import { debianVersion } from '../apps/software.ts';
import { has, reportMissing } from '../support/requirements.ts';
import { COMMITTED } from './application.ts';
import { FAULTS } from './faults.ts';
import { type LedgerEntry, runLedger } from './run.ts';
import type { Route } from './servers.ts';
import { isHarmed } from './verdict.ts';
import { WRITERS } from './writers.ts';

const select = <Item extends { name: string }>(items: readonly Item[], names: readonly string[]): Item[] =>
  items.filter(({ name }) => names.includes(name));

function play(route: Route, faults: readonly string[], names: readonly string[]): Promise<readonly LedgerEntry[]> {
  const writers = select(WRITERS, names);
  for (const { build } of writers) build?.();
  return runLedger({ route, writers, faults: select(FAULTS, faults) });
}

/** These drivers ignore the errors of their own requests. */
const CARELESS = ['pdo', 'dbd-pg', 'odbc'];

function areInstalled(names: readonly string[]): boolean {
  const packages = select(WRITERS, names).flatMap(({ software }) => software.debian ?? []);
  return has('dpkg-query') && reportMissing(packages.filter(name => debianVersion(name) === null));
}

test.runIf(areInstalled(CARELESS))(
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

const PSQL = ['psql-transaction', 'psql-careless'];

test.runIf(areInstalled(PSQL))('G9: a psql script stops at a lost write, and its exit code says so', async () => {
  const entries = await play('no-replay', ['kill'], PSQL);
  expect(entries.filter(isHarmed)).toEqual([]);
  const lostAtSecondRow = entries.filter(({ request }) => request.includes('credits'));
  expect(lostAtSecondRow.map(({ outcome }) => outcome)).toEqual(['exit code 2', 'exit code 2']);
});

const ACTIVE_RECORD = ['active-record-caught', 'active-record-caught-repeatable'];

test.runIf(areInstalled(ACTIVE_RECORD))(
  'G9: Active Record stores all rows or none if the application rescues around each savepoint',
  async () => {
    const entries = await play('no-replay', ['kill'], ACTIVE_RECORD);
    expect(entries.filter(isHarmed)).toEqual([]);
    const lostInSavepoint = entries.filter(
      ({ request, outcome }) => request.includes('credits') && outcome !== COMMITTED,
    );
    expect(new Set(lostInSavepoint.map(({ writer }) => writer.name))).toEqual(new Set(ACTIVE_RECORD));
  },
);

describe.runIf(has('php', 'laravel', 'go', 'lib/pq'))('libraries that recover by themselves', () => {
  test('G9, G18: Laravel works again after it has lost a nested transaction', async () => {
    const entries = await play('no-replay', ['kill'], ['laravel-nested']);
    expect(entries.filter(isHarmed)).toEqual([]);
    expect(entries.find(({ request }) => request.includes('credits'))?.outcome).toMatch(/57P01/);
  });

  test("G9: Laravel and lib/pq store a write once after a proxy's stop, and after an outage in its commit", async () => {
    const entries = await play('replay', ['outage-in-commit', 'proxy-stop'], ['laravel-autocommit', 'pq-autocommit']);
    expect(entries.filter(isHarmed)).toEqual([]);
    expect(entries.map(({ outcome }) => outcome === COMMITTED)).toEqual([false, false, true, true]);
  });
});
