// Runs PostgreSQL's regression suite directly on the primary and through the router, and requires the same output from
// both. PostgreSQL's expected output is consulted only where the two differ.
//
//     npm run check -- regress [--data DIR] [TEST …]
//
// It needs Debian's postgresql-15, a C compiler, and a package archive from which to download the suite on the first
// run. Tests depend on each other, so name test_setup before a single test. The output is kept in DIR/direct and
// DIR/router.

import { chmodSync, mkdirSync, readdirSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { TestCluster } from '../support/cluster.ts';
import { run } from '../support/program.ts';
import { MAY_DIFFER } from './may-differ.ts';
import { runSuite } from './run.ts';
import { BIN_DIRECTORY, getSuite } from './suite.ts';

const SHOWN_LINES = 30;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: { data: { type: 'string', default: '/tmp/understudy-regress' } },
});
const directory = resolve(values.data);
mkdirSync(directory, { recursive: true });
// The account that runs PostgreSQL needs to traverse this directory.
chmodSync(directory, 0o755);
const suite = await getSuite(join(directory, 'suite'));
const [direct, router] = [join(directory, 'direct'), join(directory, 'router')];

const cluster = await TestCluster.start({ provider: 'system', binDir: BIN_DIRECTORY });
try {
  const primary = new URL((await cluster.command('url', '--role', 'primary')).stdout.trim());
  await runSuite(suite, positionals, directory, primary, direct);
  await runSuite(suite, positionals, directory, new URL(cluster.url), router);
} finally {
  await cluster.destroy();
}

let failures = 0;
const files = readdirSync(join(direct, 'results')).filter(name => name.endsWith('.out'));
for (const name of files) {
  const { code, stdout } = await run('diff', ['-U2', join(direct, 'results', name), join(router, 'results', name)]);
  if (code === 0) continue;
  // Plans depend on the timing of vacuum, so the direct run can be the one that deviates.
  const isAsExpected = (await run('cmp', [join(router, 'expected', name), join(router, 'results', name)])).code === 0;
  const reason = isAsExpected
    ? 'the router answered as PostgreSQL expects, and the direct run did not'
    : MAY_DIFFER.get(name.replace('.out', ''));
  if (reason === undefined) failures += 1;
  process.stdout.write(`${reason === undefined ? 'DIFFERS' : 'may differ'} ${name}: ${reason ?? ''}\n`);
  if (reason === undefined) process.stdout.write(`${stdout.split('\n').slice(2, SHOWN_LINES).join('\n')}\n`);
}
process.stdout.write(`${files.length} files, ${failures} of them answered differently without a known reason\n`);
process.exitCode = failures === 0 && files.length > 0 ? 0 : 1;
