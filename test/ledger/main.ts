// The ledger test: what an application saw succeed is stored once, what it saw fail is not stored, and it works again
// when the fault has ended.
//
//     npm run check -- ledger [--only 'pdo,psql-*,libraries'] [--faults kill,outage]
//                             [--routes replay,no-replay,direct] [--against CHECKOUT] [--verbose]
//
// The route `direct` is for comparison, and cannot fail the check. verdict.ts has the rule for the other routes.

import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { condaBin, install } from '../apps/software.ts';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { COMMITTED } from './application.ts';
import { FAULTS } from './faults.ts';
import { type LedgerEntry, runLedger } from './run.ts';
import { ROUTES } from './servers.ts';
import { findFailures, isExcepted, isHarmed } from './verdict.ts';
import { DRIVERS, LIBRARIES, WRITERS } from './writers.ts';

/** Each writer has a process on each route, and all of them together would need too much memory. */
const WRITERS_PER_CLUSTER = 48;

const namesOf = (items: readonly { name: string }[]): string[] => items.map(({ name }) => name);

const { values } = parseArgs({
  options: {
    only: { type: 'string', default: namesOf(WRITERS).join() },
    faults: { type: 'string', default: namesOf(FAULTS).join() },
    routes: { type: 'string', default: ROUTES.join() },
    against: { type: 'string' },
    verbose: { type: 'boolean', default: false },
  },
});

/** In the list's names, `*` stands for any text. */
function select<Item>(list: string, items: readonly Item[], known: readonly string[]): readonly Item[] {
  const matches = list.split(',').flatMap(pattern => {
    const names = known.filter(name => new RegExp(`^${pattern.replaceAll('*', '.*')}$`).test(name));
    if (names.length === 0) throw new Error(`${pattern} is not one of ${known.join(', ')}`);
    return names;
  });
  const selected = new Set(matches);
  return items.filter((_, index) => selected.has(known[index]!));
}

function describeCase(entry: LedgerEntry): string {
  const { route, fault, index, request, outcome, wrongRows, laterErrors } = entry;
  const later =
    laterErrors.length > 0 &&
    `${laterErrors.length} later writes failed (${JSON.stringify(laterErrors[0]!.slice(0, 80))})`;
  const results = [JSON.stringify(outcome.slice(0, 100)), wrongRows, later].filter(Boolean);
  return `${route}, ${fault.name} ${index} at ${request}: ${results.join(', ')}`;
}

const only = values.only.replace('drivers', namesOf(DRIVERS).join()).replace('libraries', namesOf(LIBRARIES).join());
const writers = select(only, WRITERS, namesOf(WRITERS));
const faults = select(values.faults, FAULTS, namesOf(FAULTS));
const routes = select(values.routes, ROUTES, ROUTES);
const bin = values.against && join(resolve(values.against), 'packages/server/bin/understudy.mjs');

useRelaxedTimeouts();
// Each running application has its own signal handlers.
process.setMaxListeners(WRITERS.length * ROUTES.length);
install({ conda: 'postgresql' });
for (const { software, build } of writers) {
  install(software);
  build?.();
}
const settings = { binDir: condaBin('postgresql') };
const runs: PromiseSettledResult<readonly LedgerEntry[]>[] = [];
for (let start = 0; start < writers.length; start += WRITERS_PER_CLUSTER) {
  const group = writers.slice(start, start + WRITERS_PER_CLUSTER);
  // The routes run side by side, because they mostly wait for their clusters.
  runs.push(
    ...(await Promise.allSettled(routes.map(route => runLedger({ route, writers: group, faults, bin, settings })))),
  );
}
const entries = runs.flatMap(run => (run.status === 'fulfilled' ? run.value : []));
const failures = findFailures(entries);

for (const writer of writers) {
  console.log(writer.describe());
  const own = entries.filter(entry => entry.writer === writer);
  for (const route of routes) {
    const outcomes = own.filter(entry => entry.route === route).map(({ outcome }) => outcome);
    const errors = outcomes.filter(outcome => outcome !== COMMITTED);
    const kinds = [...DRIVERS, ...LIBRARIES].includes(writer) ? [...new Set(errors)].join(', ') : '';
    console.log(`  ${route}: ${outcomes.length} cases, ${errors.length} errors ${kinds}`);
  }
  for (const entry of own) {
    const hasFailed = failures.includes(entry);
    if (hasFailed) console.log(`    WRONG ${describeCase(entry)}`);
    else if (isExcepted(entry)) console.log(`    an exception of G9: ${describeCase(entry)}`);
    else if (isHarmed(entry)) console.log(`    also without a router: ${describeCase(entry)}`);
    else if (values.verbose) console.log(`    ok ${describeCase(entry)}`);
    if (hasFailed || values.verbose) console.log(`      ${entry.transcript.join(' | ')}`);
  }
}
console.log(`${failures.length} of ${entries.length} cases are wrong.`);
for (const run of runs) if (run.status === 'rejected') throw run.reason;
if (failures.length > 0) process.exitCode = 1;
