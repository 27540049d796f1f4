// Benchmarks cloning a replica against pg_basebackup, and rewinding a diverged primary against pg_rewind. The tools
// alternate on one machine, and all fsync what they write.
//
//     npm run bench -- clone [--scale 100] [--rounds 3] [--out DIR]
//
// Requires Debian's PostgreSQL, whose binaries both sides use. pgbench scale 100 is 1.5 GB.

import { execFile } from 'node:child_process';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { parseArgs, promisify } from 'node:util';
import { cloneServer } from '@understudy/postgres/datadir';
import { CREDENTIALS, createSandbox, startPrimary } from '../../test/support/postgres-fixture.ts';
import { markdownTable, publishResults } from '../lib/publish.ts';
import { median } from '../lib/stats.ts';
import { measureRewinds } from './rewind.ts';

const { values } = parseArgs({
  options: {
    scale: { type: 'string', default: '100' },
    rounds: { type: 'string', default: '3' },
    out: { type: 'string', default: 'bench-results' },
  },
});

const run = promisify(execFile);
const bench = await createSandbox('system');
try {
  const source = await bench.member('source');
  await startPrimary(source);
  const { port } = source.spec.settings;
  const systemId = await source.server.systemId();
  const login = {
    ...process.env,
    PGHOST: '127.0.0.1',
    PGPORT: String(port),
    PGUSER: 'postgres',
    PGPASSWORD: CREDENTIALS.superuser,
  };
  await run('pgbench', ['-i', '-q', '-s', values.scale, 'postgres'], { env: login });
  await run('psql', ['-c', 'CHECKPOINT', 'postgres'], { env: login });

  let copies = 0;
  const methods: Record<string, () => Promise<string>> = {
    'copy by Understudy': async () => {
      const { spec } = await bench.member(`copy${++copies}`);
      const { bytes } = await cloneServer(spec, { source: { host: '127.0.0.1', port }, systemId, slotName: null });
      process.stderr.write(`${Math.round(bytes / 1e6)} MB\n`);
      return spec.paths.memberDirectory;
    },
    'copy by pg_basebackup': async () => {
      const directory = join(bench.directory, `base${++copies}`);
      const program = join(bench.provider.binDirectory, 'pg_basebackup');
      await run(program, ['-D', directory, '-X', 'fetch', '-c', 'fast', '--manifest-checksums=SHA256'], { env: login });
      return directory;
    },
  };
  const secondsOf: Record<string, number[]> = {};
  for (let round = 0; round < Number(values.rounds); round++) {
    for (const [name, copy] of Object.entries(methods)) {
      const beganAtMs = performance.now();
      const directory = await copy();
      const seconds = (performance.now() - beganAtMs) / 1000;
      (secondsOf[name] ??= []).push(seconds);
      process.stderr.write(`${name}: ${seconds.toFixed(1)} s\n`);
      await rm(directory, { recursive: true, force: true });
    }
  }
  Object.assign(secondsOf, await measureRewinds(bench, source, Number(values.rounds)));
  const rows = Object.entries(secondsOf).map(([name, all]) => [
    name,
    median(all).toFixed(1),
    Math.min(...all).toFixed(1),
  ]);
  const table = markdownTable([['', 'median s', 'best s'], ...rows]);
  process.stdout.write(table);
  publishResults(values.out, 'clone', { scale: Number(values.scale), secondsOf }, table);
} finally {
  await bench.close();
}
process.exit(0);
