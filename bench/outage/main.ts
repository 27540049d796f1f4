// Measures how long readers pause while the primary is away, as a share of a writer's pause. Exits with 1 if a read
// through the router fails, is stale, or misses its target. The partitions need root, etcd and nftables.
//
//     npm run bench -- outage [--clusters one-machine,machines,guide] [--rows small,large] [--only freeze,partition]
//
// The cluster `guide` has one case, `machine-lost`.

import { parseArgs } from 'node:util';
import { READ_STYLES } from '../../test/consistency/outage-clients.ts';
import { type OutageCluster, startMachines, startOneMachine } from './clusters.ts';
import { LOST_MACHINE_CASE, measureLostMachines } from './lost-machines.ts';
import { type ClientResult, measureOutage, type OutageResult } from './measure.ts';

const { values } = parseArgs({
  options: {
    clusters: { type: 'string', default: 'one-machine,machines,guide' },
    rows: { type: 'string', default: 'small,large' },
    only: { type: 'string' },
  },
});

const isSelected = (name: string): boolean => values.only?.split(',').includes(name) ?? true;

/** Each yields its results for these sizes of rows. */
const CLUSTERS: Readonly<Record<string, (rowSizes: readonly boolean[]) => AsyncIterable<OutageResult> | []>> = {
  'one-machine': rowSizes => (values.only === LOST_MACHINE_CASE ? [] : measureOutages(startOneMachine, rowSizes)),
  machines: rowSizes => (values.only === LOST_MACHINE_CASE ? [] : measureOutages(startMachines, rowSizes)),
  guide: rowSizes => (isSelected(LOST_MACHINE_CASE) ? measureLostMachines(rowSizes) : []),
};
const HAS_LARGE_ROWS = { small: false, large: true };
/** A pause may exceed its target by this factor. */
const TOLERANCE = 1.1;

function select<T>(list: string, choices: Readonly<Record<string, T>>): (readonly [string, T])[] {
  return list.split(',').map(name => {
    if (!Object.hasOwn(choices, name)) throw new Error(`unknown ${name}; there are ${Object.keys(choices).join(', ')}`);
    return [name, choices[name]!];
  });
}

async function* measureOutages(
  start: () => Promise<OutageCluster>,
  rowSizes: readonly boolean[],
): AsyncGenerator<OutageResult> {
  const cluster = await start();
  try {
    for (const hasLargeRows of rowSizes)
      for (const outage of cluster.outages.filter(({ name }) => isSelected(name))) {
        const measurement = await measureOutage(cluster, outage, hasLargeRows);
        const { description, targetShare } = outage;
        const referenceMs = measurement.writer.pauseMs;
        yield { ...measurement, description: `the primary ${description}`, hasLargeRows, referenceMs, targetShare };
      }
  } finally {
    await cluster.stop();
  }
}

const printRow = (cells: readonly unknown[]): void => console.log(`| ${cells.join(' | ')} |`);

const [clusters, rowSizes] = [select(values.clusters, CLUSTERS), select(values.rows, HAS_LARGE_ROWS)];
const figures = ['writer, ms', 'client of one replica', ...READ_STYLES, 'target'];
console.log("The longest pause of each client, as a share of a writer's while the primary is away:\n");
printRow(['fault', 'rows', ...figures]);
printRow(['---', '---', ...figures.map(() => '---:')]);
let [measured, missed] = [0, 0];
for (const [, measure] of clusters)
  for await (const result of measure(rowSizes.map(([, hasLargeRows]) => hasLargeRows))) {
    const { description, hasLargeRows, writer, replicaClient, readers, referenceMs, targetShare, electionMs } = result;
    const formatPause = ({ pauseMs }: ClientResult): string =>
      `${(pauseMs / referenceMs).toFixed(3)} (${pauseMs.toFixed(0)} ms)`;
    const formatReader = (reader: ClientResult): string =>
      formatPause(reader) +
      (reader.failures > 0 ? `, ${reader.failures} FAILED` : '') +
      (reader.staleReads > 0 ? `, ${reader.staleReads} STALE` : '');
    const pauses = [writer.pauseMs.toFixed(0), formatPause(replicaClient), ...readers.map(formatReader)];
    const target = electionMs ? `${targetShare} + ${electionMs.toFixed(0)} ms` : targetShare;
    printRow([description, hasLargeRows ? 'large' : 'small', ...pauses, target]);
    const limitMs = TOLERANCE * targetShare * referenceMs + (electionMs ?? 0);
    measured += readers.length;
    missed += readers.filter(each => each.pauseMs > limitMs || each.failures + each.staleReads > 0).length;
  }
console.log(`\n${missed} of ${measured} targets missed`);
process.exitCode = measured > 0 && missed === 0 ? 0 : 1;
