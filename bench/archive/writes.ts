// Measures how much archiving reduces write throughput.

import { join } from 'node:path';
import { TestCluster } from '../../test/support/cluster.ts';
import { expectSuccess, run } from '../../test/support/program.ts';
import { parseSummary } from '../lib/pgbench.ts';

const SCALE = 32;
const CLIENTS = 32;

/** Transactions per second for each round. */
export interface WriteRates {
  readonly withArchive: number[];
  readonly without: number[];
}

/** Runs TPC-B alternately on a cluster with an archive and one without. The other cluster is idle meanwhile. */
export async function measureWrites(seconds: number, rounds: number, log: (text: string) => void): Promise<WriteRates> {
  const withArchive = await TestCluster.prepare();
  const without = await TestCluster.prepare();
  try {
    expectSuccess(await withArchive.up('--backups-to', join(withArchive.parent, 'archive')));
    expectSuccess(await without.up());
    for (const { url } of [withArchive, without])
      expectSuccess(await run('pgbench', ['-i', '-s', String(SCALE), '-q', url], { timeoutMs: 300_000 }));
    // Keep the first base backup out of the measurement.
    await withArchive.waitForStatus('a base backup', ({ archive }) => (archive?.backups ?? 0) > 0, 600_000);
    const rates: WriteRates = { withArchive: [], without: [] };
    const measure = async (which: keyof WriteRates, { url, parent }: TestCluster): Promise<void> => {
      const outcome = await run(
        'pgbench',
        ['-n', '-M', 'prepared', '-c', String(CLIENTS), '-j', '2', '-T', String(seconds), url],
        {
          cwd: parent,
        },
      );
      expectSuccess(outcome);
      rates[which].push(parseSummary(outcome.stdout).tps);
    };
    for (let round = 0; round < rounds; round++) {
      const both = [() => measure('withArchive', withArchive), () => measure('without', without)];
      for (const each of round % 2 === 0 ? both : both.toReversed()) await each();
      log(
        `TPC-B: ${rates.withArchive.at(-1)?.toFixed(0)} with the archive, ${rates.without.at(-1)?.toFixed(0)} without`,
      );
    }
    return rates;
  } finally {
    await withArchive.destroy();
    await without.destroy();
  }
}
