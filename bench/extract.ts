// Measures `understudy backup extract` of one dropped table, beside `understudy fork` followed by `pg_dump | psql`.
// Exits with 1 if it takes more than 1.2 times as long.
//
//     npm run bench -- extract [--rows 1000000] [--other-rows 4000000] [--tables 0] [--rounds 3]
//
// Requires Debian's postgresql-15. `--tables` adds that many empty tables.

import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { TestCluster, UNDERSTUDY_BIN } from '../test/support/cluster.ts';
import { expectSuccess, run } from '../test/support/program.ts';
import { DEBIAN_BIN } from '../test/support/requirements.ts';
import { median, rotate } from './lib/stats.ts';

const count = (value: string) => ({ type: 'string', default: value }) as const;
const { values } = parseArgs({
  options: { rows: count('1000000'), 'other-rows': count('4000000'), tables: count('0'), rounds: count('3') },
});
const MAX_RATIO = 1.2;
const TIMEOUT_MS = 3_600_000;

const cluster = await TestCluster.prepare();
cluster.commandTimeoutMs = TIMEOUT_MS;
const fork = join(cluster.parent, 'fork');
async function shell(script: string): Promise<void> {
  const env = { PATH: `${DEBIAN_BIN}:${process.env['PATH']}`, URL: cluster.url, FORK: fork, U: UNDERSTUDY_BIN };
  expectSuccess(await run('bash', ['-eo', 'pipefail', '-c', script], { env, timeoutMs: TIMEOUT_MS }));
}
const sql = (text: string) => shell(`psql -Xq -v ON_ERROR_STOP=1 "$URL" <<'END'\n${text}\nEND`);
const fill = (table: string, rows: string): string =>
  `CREATE TABLE ${table} AS SELECT n AS id, md5(n::text) AS note FROM generate_series(1, ${rows}) n;
   ALTER TABLE ${table} ADD PRIMARY KEY (id);`;

try {
  expectSuccess(
    await cluster.up('--bin-dir', DEBIAN_BIN, '--replicas', '1', '--backups-to', join(cluster.parent, 'archive')),
  );
  await sql(`${fill('payments', values.rows)} ${fill('others', values['other-rows'])}
    SELECT format('CREATE TABLE t%s (id int PRIMARY KEY)', n) FROM generate_series(1, ${values.tables}) n \\gexec`);
  expectSuccess(await cluster.command('backup', 'create'));
  await sql("UPDATE payments SET note = 'late' WHERE id < 100");
  const at = new Date(Date.now() + 1).toISOString();
  await sql('DROP TABLE payments');
  const droppedAtMs = Date.now();
  await cluster.waitForStatus('the drop in the archive', ({ archive }) => (archive?.newestAtMs ?? 0) > droppedAtMs);

  // Both get the same time. With `--before`, each would first search the same WAL.
  const contestants = {
    async extract(): Promise<void> {
      expectSuccess(
        await cluster.command('backup', 'extract', '--database', 'postgres', '--table', 'payments', '--at', at),
      );
    },
    async fork(): Promise<void> {
      expectSuccess(await cluster.command('fork', '--at', at, '--into', fork));
      await shell(
        'pg_dump --table payments "$(node "$U" url --data "$FORK" --role primary)" | psql -Xq -v ON_ERROR_STOP=1 "$URL"',
      );
    },
  };
  const seconds = { extract: [] as number[], fork: [] as number[] };
  for (let round = 0; round < Number(values.rounds); round += 1)
    for (const name of rotate(['extract', 'fork'] as const, round)) {
      const startedAtMs = performance.now();
      await contestants[name]();
      seconds[name].push((performance.now() - startedAtMs) / 1000);
      await sql('DROP TABLE payments');
      if (name === 'fork') await shell('node "$U" destroy --yes --data "$FORK"');
    }
  const [ours, theirs] = [median(seconds.extract), median(seconds.fork)];
  console.log(
    `The extraction took ${ours.toFixed(1)} s, and a fork with pg_dump ${theirs.toFixed(1)} s: ${(ours / theirs).toFixed(2)}.`,
  );
  process.exitCode = ours <= MAX_RATIO * theirs ? 0 : 1;
} finally {
  await run(process.execPath, [UNDERSTUDY_BIN, 'destroy', '--yes', '--data', fork]);
  await cluster.destroy();
}
