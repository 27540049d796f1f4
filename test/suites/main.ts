// Runs outside test suites directly and through the router, and compares them test by test. The check fails on a hang,
// and on a difference that explanations.ts does not list.
//
//     npm run check -- suites [--only SUITE[/MODULE]]… [--reuse direct|router]… [--lag-ms N] [--write]
//
// It needs Debian 12 and micromamba, and root if Debian packages are missing. Results and logs are kept in
// test-results/suites. `--reuse` takes one side's results from there. `--write` updates docs/compatibility.md.
// With `--lag-ms`, the replicas replay each commit that late, and the router has its default settings.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import { markdownTable } from '../../bench/lib/publish.ts';
import { replaceTable } from '../apps/report.ts';
import { install } from '../apps/software.ts';
import { run } from '../support/program.ts';
import { compareRuns } from './compare.ts';
import { EXPLANATIONS } from './explanations.ts';
import { asyncpg, django, sequel, sqlalchemy } from './libraries.ts';
import { contrib, extensions, isolation } from './postgres.ts';
import { readRun, runModules } from './run.ts';
import type { TestResult } from './suite.ts';

const SUITES = Object.entries({ asyncpg, sqlalchemy, django, sequel, isolation, contrib, extensions });
const SIDES = ['direct', 'router'] as const;
const RESULTS = fileURLToPath(new URL('../../test-results/suites', import.meta.url));
const PAGE = new URL('../../docs/compatibility.md', import.meta.url);
const SHOWN_LINES = 30;

const {
  only = [],
  reuse = [],
  'lag-ms': lag = '0',
  write,
} = parseArgs({
  options: {
    only: { type: 'string', multiple: true },
    reuse: { type: 'string', multiple: true },
    'lag-ms': { type: 'string' },
    write: { type: 'boolean' },
  },
}).values;
const names = SUITES.flatMap(([name, { modules }]) => [name, ...modules.map(module => `${name}/${module}`)]);
if (only.some(name => !names.includes(name))) exitWithUsage(`--only takes one of: ${names.join(' ')}`);
if (reuse.some(side => side !== 'direct' && side !== 'router')) exitWithUsage('--reuse takes direct or router');
if (!/^\d+$/.test(lag)) exitWithUsage('--lag-ms takes a whole number');
const lagMs = Number(lag);
if (write && (only.length > 0 || lagMs > 0)) exitWithUsage('--write needs all suites, without lag');

const rows = [['Suite', 'Tests', 'Pass directly', 'Same through the router', 'Differ', 'Reads on replicas', 'Modules']];
for (const [name, suite] of SUITES) {
  const modules = suite.modules.filter(
    module => only.length === 0 || only.includes(name) || only.includes(`${name}/${module}`),
  );
  if (modules.length === 0) continue;
  const directory = join(RESULTS, name);
  install({ ...suite.software, debian: ['postgresql-15', ...(suite.software.debian ?? [])] });
  for (const side of SIDES) if (!reuse.includes(side)) await runModules(suite, modules, side, directory, lagMs);
  rows.push([suite.title, ...(await summarize(name, modules, directory)), modules.join(', ')]);
}
process.stdout.write(markdownTable(rows));
if (write && !process.exitCode) writeFileSync(PAGE, replaceTable(readFileSync(PAGE, 'utf8'), markdownTable(rows)));

/** Reports a suite's failures, and returns its figures for the table. */
async function summarize(name: string, modules: readonly string[], directory: string): Promise<string[]> {
  let [total, passed, same, reads] = [0, 0, 0, 0];
  const causes = new Map<string, number>();
  for (const module of modules) {
    const [direct, router] = [readRun(directory, module, 'direct'), readRun(directory, module, 'router')];
    const comparison = compareRuns(direct, router);
    const repeat = `To repeat: npm run check -- suites --only ${name}/${module}`;
    total += comparison.total;
    passed += comparison.passedDirectly;
    reads += router.replicaReads;
    if (comparison.error === null) same += comparison.total - comparison.differing.length;
    else fail(`${name}/${module}: ${comparison.error}\n${repeat}`);
    for (const test of comparison.differing) {
      const id = `${name}/${module}/${test}`;
      const cause = Object.keys(EXPLANATIONS).find(what => EXPLANATIONS[what]!.includes(id)) ?? 'unexplained';
      causes.set(cause, (causes.get(cause) ?? 0) + 1);
      if (cause === 'unexplained') fail(`${id}\n${await diff(direct.results[test], router.results[test])}\n${repeat}`);
    }
  }
  if (reads === 0 && (only.length === 0 || only.includes(name))) fail(`${name}: no read ran on a replica`);
  const format = (count: number): string => count.toLocaleString('en-US');
  const differ = [...causes].map(([cause, count]) => `${count}: ${cause}`).join('; ') || '0';
  return [...[total, passed, same].map(format), differ, format(reads)];
}

async function diff(...results: readonly (TestResult | undefined)[]): Promise<string> {
  for (const [i, side] of SIDES.entries())
    writeFileSync(join(RESULTS, side), `${results[i]?.status ?? 'missing'}\n${results[i]?.output ?? ''}`);
  const { stdout } = await run('diff', ['-U2', ...SIDES], { cwd: RESULTS });
  return stdout.split('\n').slice(3, SHOWN_LINES).join('\n');
}

function fail(message: string): void {
  process.stdout.write(`FAILED ${message}\n`);
  process.exitCode = 1;
}

function exitWithUsage(message: string): never {
  process.stderr.write(`${message}\n`);
  process.exit(2);
}
