// The ledger test: what an application saw succeed is stored once, and what it saw fail is not stored.
//
//     npm run check -- ledger [--only pdo,django] [--routes replay,no-replay,direct] [--against CHECKOUT] [--verbose]
//
// The route `direct` is for comparison. Its faults are printed, and do not fail the check.

import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { condaBin, install } from '../apps/software.ts';
import { useRelaxedTimeouts } from '../support/relaxed-timeouts.ts';
import { type LedgerEntry, ROUTES, runLedger } from './run.ts';
import { COMMITTED, DRIVERS, WRITERS } from './writers.ts';

const NAMES = WRITERS.map(({ name }) => name);

/** Strapi does this without a router too; see findings/knex-commit-hides-its-error.sh. */
const ignoresFailedCommit = ({ writer, request, outcome, wasRefused }: LedgerEntry): boolean =>
  writer.name === 'strapi' && request === 'COMMIT;' && wasRefused && outcome === COMMITTED;

const { values } = parseArgs({
  options: {
    only: { type: 'string', default: NAMES.join() },
    routes: { type: 'string', default: ROUTES.join() },
    against: { type: 'string' },
    verbose: { type: 'boolean', default: false },
  },
});

function select<Name extends string>(list: string, known: readonly Name[]): readonly Name[] {
  const unknown = list.split(',').find(name => !known.some(each => each === name));
  if (unknown !== undefined) throw new Error(`${unknown} is not one of ${known.join(', ')}`);
  return known.filter(name => list.split(',').includes(name));
}

const [names, routes] = [select(values.only, NAMES), select(values.routes, ROUTES)];
const bin = values.against && join(resolve(values.against), 'packages/server/bin/understudy.mjs');

useRelaxedTimeouts();
// Each running application has its own signal handlers.
process.setMaxListeners(WRITERS.length + 10);
install({ conda: 'postgresql' });
for (const route of routes) {
  const writers = WRITERS.filter(({ name }) => names.includes(name));
  for (const { software } of writers) install(software);
  const entries = await runLedger({ route, writers, bin, settings: { binDir: condaBin('postgresql') } });
  for (const writer of writers) {
    const own = entries.filter(entry => entry.writer === writer);
    const errors = own.map(({ outcome }) => outcome).filter(outcome => outcome !== COMMITTED);
    const kinds = DRIVERS.includes(writer) ? [...new Set(errors)].join(', ') : '';
    console.log(`${route}: ${writer.describe()}: ${own.length} kills, ${errors.length} errors ${kinds}`);
    for (const { request, outcome, fault } of own)
      if (fault !== null || values.verbose)
        console.log(
          `  ${fault === null ? 'ok' : `WRONG (${fault})`} before ${request}: ${JSON.stringify(outcome.slice(0, 200))}`,
        );
  }
  if (route !== 'direct' && entries.some(entry => entry.fault !== null && !ignoresFailedCommit(entry)))
    process.exitCode = 1;
}
