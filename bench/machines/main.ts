// Measures failover across several machines, for Understudy and for Patroni. It must run as root, because each machine
// is a network namespace.
//
//     npm run bench -- machines [--rounds 10] [--faults lost,cut-off] [--patroni-rounds 2]
//       [--only understudy|patroni-defaults|patroni-floor] [--against CHECKOUT] [--out DIR]

import { existsSync } from 'node:fs';
import { parseArgs } from 'node:util';
import type { FailoverMeasurement } from '../failover/measure.ts';
import { PATRONI_DEFAULTS, PATRONI_FASTEST_MULTI_MACHINE } from '../failover/patroni-config.ts';
import { isInstalled, logProgress, measureBuilds, measureContender, reportResults } from '../failover/run.ts';
import { isMachineFault, MACHINE_FAULT_DESCRIPTIONS, type MachineFault } from './faults.ts';
import { PatroniMachines } from './patroni.ts';
import { UnderstudyMachines } from './understudy.ts';

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '10' },
    faults: { type: 'string', default: 'lost,cut-off' },
    'patroni-rounds': { type: 'string', default: '2' },
    against: { type: 'string' },
    only: { type: 'string' },
    out: { type: 'string', default: 'bench-results' },
  },
});

const faults: readonly MachineFault[] = values.faults.split(',').map(name => {
  if (!isMachineFault(name))
    throw new Error(`unknown fault ${name}; there are ${Object.keys(MACHINE_FAULT_DESCRIPTIONS).join(', ')}`);
  return name;
});
const hasPatroni = isInstalled('patroni') && existsSync('/usr/lib/postgresql/15/bin/postgres');
const isSelected = (name: string): boolean => values.only === undefined || values.only.split(',').includes(name);

const measurements: FailoverMeasurement[] = [];
if (isSelected('understudy'))
  measurements.push(...(await measureBuilds(UnderstudyMachines, values.against, faults, Number(values.rounds))));
if (!hasPatroni) logProgress('without Patroni beside it: that needs the Debian packages patroni and postgresql-15');
else {
  const rounds = Number(values['patroni-rounds']);
  if (isSelected('patroni-defaults'))
    measurements.push(
      await measureContender(new PatroniMachines('Patroni, defaults', PATRONI_DEFAULTS), faults, rounds),
    );
  if (isSelected('patroni-floor'))
    measurements.push(
      await measureContender(
        new PatroniMachines('Patroni, as fast as it still elects', PATRONI_FASTEST_MULTI_MACHINE),
        faults,
        rounds,
      ),
    );
}
reportResults(values.out, 'machines', measurements, MACHINE_FAULT_DESCRIPTIONS);
process.exit(0);
