import { expect, test } from 'vitest';
import { debianVersion } from '../apps/software.ts';
import { has, reportMissing } from '../support/requirements.ts';
import { runLedger } from './run.ts';
import { COMMITTED, DRIVERS } from './writers.ts';

/** These drivers ignore the errors of their own requests. */
const writers = DRIVERS.filter(({ name }) => ['pdo', 'dbd-pg', 'odbc'].includes(name));
const packages = writers.flatMap(({ software }) => software.debian ?? []);

test.runIf(has('dpkg-query') && reportMissing(packages.filter(name => debianVersion(name) === null)))(
  'G2, G9: PDO, DBD::Pg and psqlODBC report a commit exactly if it is stored',
  async () => {
    const entries = await runLedger({ route: 'no-replay', writers });
    expect(entries.filter(({ fault }) => fault !== null)).toEqual([]);
    const lostAtDeallocate = entries.filter(
      ({ request, outcome }) => request.includes('DEALLOCATE') && outcome !== COMMITTED,
    );
    expect(new Set(lostAtDeallocate.map(({ writer }) => writer))).toEqual(new Set(writers));
  },
);
