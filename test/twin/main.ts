// The differential test. It runs the same random sessions on a plain PostgreSQL server and through the router of a real
// cluster, and compares every response.
//
//     npm run check -- twin [--statements 10000 | --seeds N] [--seed N] [--only FEATURE,… | --without FEATURE,…]
//       [--shrink 1] [--findings DIR]
//     npm run check -- twin --script FILE
//     npm run check -- twin --scripts [--named WORD]
//
// - Without `--seed`, the first seed is random.
// - `--script` runs the scenarios in a file, in the format described in scenario.ts.
// - `--scripts` runs the regression scenarios in ./scripts; `--named` filters them by name.
// - `--batch N` creates the objects of N seeds or scripts at once. `--batch 1 --statements 1` runs a single seed.
// - `--shrink N` minimizes the first N differences of each kind, and `--findings` saves them to files.
// - `--against primary` bypasses the router, so any difference is a bug in the tester.
// - `--tables N` adds N tables, some with policies, views and triggers, to the database of every batch.
// - `--delay-ms 1-5` delays each direction between routers and servers by a random time in that range.
// - `--proxies 2` runs that many proxies of two workers each behind HAProxy.
// - `--against two-proxies` sends the setup and one session with DDL through one proxy, and the rest through another.
// - `--data DIR --keep` leaves the servers running for the next run.

import { randomInt } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { delayRouters } from '../network/delay.ts';
import { selectFeatures } from './generate/features.ts';
import { generateScenario } from './generate/index.ts';
import { formatDifference, formatDifferenceReport, reportFileName } from './report.ts';
import type { Difference, Scenario } from './scenario.ts';
import { ISOLATED_SCRIPT_FILES, readScripts, SCRIPT_FILES } from './scripts.ts';
import { TwinServers } from './servers.ts';
import { classifyDifference, shrinkScenario } from './shrink.ts';
import { Twin } from './twin.ts';

const { values } = parseArgs({
  options: {
    statements: { type: 'string', default: '10000' },
    seed: { type: 'string', default: String(randomInt(1, 1e9)) },
    seeds: { type: 'string' },
    only: { type: 'string' },
    without: { type: 'string', default: '' },
    batch: { type: 'string', default: '20' },
    shrink: { type: 'string', default: '0' },
    findings: { type: 'string' },
    script: { type: 'string', multiple: true },
    scripts: { type: 'boolean', default: false },
    named: { type: 'string', default: '' },
    against: { type: 'string', default: 'router' },
    tables: { type: 'string', default: '0' },
    proxies: { type: 'string', default: '1' },
    data: { type: 'string', default: '/tmp/understudy-twin' },
    keep: { type: 'boolean', default: false },
    'delay-ms': { type: 'string' },
  },
});

const against = (['primary', 'two-proxies'] as const).find(each => each === values.against) ?? 'router';
if (against === 'two-proxies') values.proxies = '2';
const batch = Number(values.batch);
const log = (line: string): void => void process.stderr.write(`${line}\n`);

/** Maximum number of differences of one kind to print. */
const MAX_LOGGED_PER_KIND = 20;

/** The seeds that produced each kind of difference. */
const seedsByKind = new Map<string, number[]>();

function save(name: string, text: string): void {
  if (values.findings === undefined) return;
  mkdirSync(values.findings, { recursive: true });
  writeFileSync(join(values.findings, name), text);
}

async function recordDifference(twin: Twin, scenario: Scenario, difference: Difference): Promise<void> {
  const kind = classifyDifference(difference);
  const seeds = seedsByKind.get(kind) ?? [];
  seedsByKind.set(kind, [...seeds, scenario.seed]);
  if (seeds.length < MAX_LOGGED_PER_KIND) log(`\nseed ${scenario.seed}: ${kind}\n${formatDifference(difference)}\n`);
  if (seeds.length >= Number(values.shrink)) return;
  const minimized = await shrinkScenario(scenario, difference, each => twin.runAll(each));
  const [again] = await twin.runAll([minimized]);
  const text = formatDifferenceReport(kind, minimized, again ?? difference, again !== null);
  log(text);
  save(reportFileName(kind, scenario.seed), text);
}

async function runSeeds(twin: Twin): Promise<void> {
  // The router whose limits can be set is a single one, without delays.
  const hasOwnRouters = values.proxies !== '1' || values['delay-ms'] !== undefined;
  const features = selectFeatures(values.only, `${values.without},${hasOwnRouters ? 'limits' : ''}`);
  const isDone = (seed: number): boolean =>
    values.seeds === undefined
      ? statements >= Number(values.statements)
      : seed >= Number(values.seed) + Number(values.seeds);
  let [statements, ms] = [0, 0];
  for (let seed = Number(values.seed); !isDone(seed); seed += batch) {
    const scenarios = Array.from({ length: batch }, (_, i) => generateScenario(seed + i, features));
    const before = { statements: twin.statements, ms: performance.now() };
    const differences = await twin.runAll(scenarios);
    statements += twin.statements - before.statements;
    ms += performance.now() - before.ms;
    for (const [i, difference] of differences.entries())
      if (difference !== null) await recordDifference(twin, scenarios[i]!, difference);
    // The last value of an option counts.
    if (differences.some(difference => difference !== null))
      log(['To repeat: npm run check -- twin', ...process.argv.slice(2), '--seed', seed, '--seeds', batch].join(' '));
    const perSecond = Math.round((statements / ms) * 1000);
    log(
      `up to seed ${seed + batch - 1}: ${statements} statements, ${perSecond} a second, ${[...seedsByKind.values()].flat().length} differences${twin.usesReplicas ? '' : ', no reads on replicas'}`,
    );
  }
  log(`it took ${twin.formatTimings()}`);
  for (const [what, times] of [...twin.allowed].sort(([, a], [, b]) => b - a)) log(`allowed ${times} times: ${what}`);
  for (const [kind, seeds] of [...seedsByKind].sort(([, a], [, b]) => b.length - a.length))
    process.stdout.write(`${String(seeds.length).padStart(6)}  ${kind}  (seeds ${seeds.slice(0, 5).join(', ')})\n`);
}

/** Runs the scripts in these files that match `--named`. Differences are printed and saved to `--findings`. */
async function runScripts(twin: Twin, files: readonly string[]): Promise<void> {
  const scripts = files.flatMap(readScripts).filter(({ name }) => name.includes(values.named));
  const differences: (Difference | null)[] = [];
  for (let at = 0; at < scripts.length; at += batch)
    differences.push(...(await twin.runAll(scripts.slice(at, at + batch).map(({ scenario }) => scenario))));
  for (const [i, { name, isOpen, scenario }] of scripts.entries()) {
    const difference = differences[i]!;
    if (difference === null) {
      process.stdout.write(`same   ${name}${isOpen ? ' (was open: take the word away)' : ''}\n`);
      continue;
    }
    process.stdout.write(`DIFFER ${name}\n${formatDifference(difference)}\n`);
    seedsByKind.set(name, [0]);
    save(reportFileName(name, 0), formatDifferenceReport(name, scenario, difference, true));
  }
}

if (values.keep && values.proxies !== '1') throw new Error('--keep cannot be combined with --proxies');
if (values['delay-ms'] !== undefined) delayRouters(values['delay-ms']);
const servers = await TwinServers.start(values.data, Number(values.tables), Number(values.proxies));
try {
  const twin = new Twin(servers, against);
  if (values.scripts) {
    await runScripts(twin, SCRIPT_FILES);
    for (const file of ISOLATED_SCRIPT_FILES) {
      await runScripts(twin, [file]);
    }
  } else await (values.script === undefined ? runSeeds(twin) : runScripts(twin, values.script));
} finally {
  await (values.keep ? servers.detach() : servers.stop());
}
process.exitCode = seedsByKind.size === 0 ? 0 : 1;
