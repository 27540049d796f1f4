// Measures how long writes are unavailable after a fault of the primary on one machine, for Understudy and for Patroni.
//
//     npm run bench -- failover [--rounds 20] [--faults crash,loss,hang] [--patroni-rounds 2]
//       [--only understudy|patroni] [--against CHECKOUT] [--out DIR]

import { existsSync } from 'node:fs';
import { parseArgs } from 'node:util';
import { FAULT_DESCRIPTIONS, FAULTS } from './contender.ts';
import type { FailoverMeasurement } from './measure.ts';
import { Patroni } from './patroni.ts';
import { PATRONI_DEFAULTS, PATRONI_FASTEST } from './patroni-config.ts';
import { isInstalled, logProgress, measureBuilds, measureContender, reportResults } from './run.ts';
import { Understudy } from './understudy.ts';

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '20' },
    faults: { type: 'string', default: FAULTS.join(',') },
    'patroni-rounds': { type: 'string', default: '2' },
    against: { type: 'string' },
    only: { type: 'string' },
    out: { type: 'string', default: 'bench-results' },
  },
});

const faults = values.faults.split(',').map(name => {
  const fault = FAULTS.find(known => known === name);
  if (!fault) throw new Error(`unknown fault ${name}; there are ${FAULTS.join(', ')}`);
  return fault;
});
const hasPatroni = isInstalled('patroni') && isInstalled('etcd') && existsSync('/usr/lib/postgresql/15/bin/postgres');
if (!hasPatroni && values.only !== 'understudy')
  logProgress('without Patroni beside it: that needs the Debian packages patroni, etcd-server and postgresql-15');

const measurements: FailoverMeasurement[] = [];
const isSelected = (name: string): boolean => values.only === undefined || values.only.split(',').includes(name);
if (isSelected('understudy'))
  measurements.push(...(await measureBuilds(Understudy, values.against, faults, Number(values.rounds))));
if (hasPatroni && isSelected('patroni')) {
  measurements.push(
    await measureContender(
      new Patroni('Patroni, defaults', PATRONI_DEFAULTS),
      faults,
      Number(values['patroni-rounds']),
    ),
  );
  measurements.push(
    await measureContender(
      new Patroni('Patroni, tuned to its floor', PATRONI_FASTEST),
      faults,
      Number(values['patroni-rounds']),
    ),
  );
}
reportResults(values.out, 'failover', measurements, FAULT_DESCRIPTIONS);
process.exit(0);
