// Measures how long readers pause while the primary is away, as a share of a writer's pause. Exits with 1 if a read
// through the router fails, is stale, or misses its target. The partitions need root, etcd and nftables.
//
//     npm run bench -- outage [--clusters one-machine,machines] [--rows small,large] [--only freeze,partition]

import { parseArgs } from 'node:util';
import { READ_STYLES } from '../../test/consistency/outage-clients.ts';
import { startMachines, startOneMachine } from './clusters.ts';
import { type ClientResult, measureOutage } from './measure.ts';

const { values } = parseArgs({
  options: {
    clusters: { type: 'string', default: 'one-machine,machines' },
    rows: { type: 'string', default: 'small,large' },
    only: { type: 'string' },
  },
});

const CLUSTERS = { 'one-machine': startOneMachine, machines: startMachines };
const HAS_LARGE_ROWS = { small: false, large: true };
/** A pause may exceed its target by this factor. */
const TOLERANCE = 1.1;

function select<T>(list: string, choices: Readonly<Record<string, T>>): (readonly [string, T])[] {
  return list.split(',').map(name => {
    if (!Object.hasOwn(choices, name)) throw new Error(`unknown ${name}; there are ${Object.keys(choices).join(', ')}`);
    return [name, choices[name]!];
  });
}

const printRow = (cells: readonly unknown[]): void => console.log(`| ${cells.join(' | ')} |`);

const [clusters, rowSizes] = [select(values.clusters, CLUSTERS), select(values.rows, HAS_LARGE_ROWS)];
const figures = ['writer, ms', 'client of one replica', ...READ_STYLES, 'target'];
console.log("The longest pause of each client, as a share of the writer's:\n");
printRow(['the primary', 'rows', ...figures]);
printRow(['---', '---', ...figures.map(() => '---:')]);
let [measured, missed] = [0, 0];
for (const [, start] of clusters) {
  const cluster = await start();
  try {
    const outages = cluster.outages.filter(({ name }) => values.only?.split(',').includes(name) ?? true);
    for (const [rows, hasLargeRows] of rowSizes)
      for (const outage of outages) {
        const { writer, replicaClient, readers } = await measureOutage(cluster, outage, hasLargeRows);
        const formatPause = ({ pauseMs }: ClientResult): string =>
          `${(pauseMs / writer.pauseMs).toFixed(3)} (${pauseMs.toFixed(0)} ms)`;
        const formatReader = (reader: ClientResult): string =>
          formatPause(reader) +
          (reader.failures > 0 ? `, ${reader.failures} FAILED` : '') +
          (reader.staleReads > 0 ? `, ${reader.staleReads} STALE` : '');
        const pauses = [writer.pauseMs.toFixed(0), formatPause(replicaClient), ...readers.map(formatReader)];
        printRow([outage.description, rows, ...pauses, outage.targetShare]);
        const limitMs = TOLERANCE * outage.targetShare * writer.pauseMs;
        measured += readers.length;
        missed += readers.filter(each => each.pauseMs > limitMs || each.failures + each.staleReads > 0).length;
      }
  } finally {
    await cluster.stop();
  }
}
console.log(`\n${missed} of ${measured} targets missed`);
process.exitCode = measured > 0 && missed === 0 ? 0 : 1;
