// The differential test. It runs the same random sessions on a plain PostgreSQL server and through the router of a real cluster, and compares every response.
//
//     npm run twin -- [--statements 10000] [--seed 1] [--only FEATURE,… | --without FEATURE,…] [--shrink 1] [--findings DIR]
//     npm run twin -- --script FILE
//     npm run twin -- --scripts [--named WORD]
//
// - `--script` runs the scenarios in a file, in the format described in scenario.ts.
// - `--scripts` runs the regression scenarios in ./scripts; `--named` filters them by name.
// - `--batch N` creates the objects of N seeds or scripts at once. `--batch 1 --statements 1` runs a single seed.
// - `--shrink N` minimizes the first N differences of each kind, and `--findings` saves them to files.
// - `--against primary` bypasses the router, so any difference is a bug in the tester.
// - `--data DIR --keep` leaves the servers running for the next run.

import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { featuresOf } from './generate/features.ts';
import { generate } from './generate/index.ts';
import { fileName, report, tell } from './report.ts';
import type { Difference, Scenario } from './scenario.ts';
import { CAREFUL_SCRIPTS, readScripts, SCRIPTS } from './scripts.ts';
import { TwinServers } from './servers.ts';
import { kindOf, shrink } from './shrink.ts';
import { Twin } from './twin.ts';

const { values } = parseArgs({
  options: {
    statements: { type: 'string', default: '10000' },
    seed: { type: 'string', default: '1' },
    only: { type: 'string' },
    without: { type: 'string', default: '' },
    batch: { type: 'string', default: '20' },
    shrink: { type: 'string', default: '0' },
    findings: { type: 'string' },
    script: { type: 'string', multiple: true },
    scripts: { type: 'boolean', default: false },
    named: { type: 'string', default: '' },
    against: { type: 'string', default: 'router' },
    data: { type: 'string', default: '/tmp/understudy-twin' },
    keep: { type: 'boolean', default: false },
  },
});

const batch = Number(values.batch);
const say = (line: string): void => void process.stderr.write(`${line}\n`);

/** Maximum number of differences of one kind to print. */
const MOST_TOLD = 20;

/** The seeds that produced each kind of difference. */
const found = new Map<string, number[]>();

function save(name: string, text: string): void {
  if (values.findings === undefined) return;
  mkdirSync(values.findings, { recursive: true });
  writeFileSync(join(values.findings, name), text);
}

async function note(twin: Twin, scenario: Scenario, difference: Difference): Promise<void> {
  const kind = kindOf(difference);
  const seeds = found.get(kind) ?? [];
  found.set(kind, [...seeds, scenario.seed]);
  if (seeds.length < MOST_TOLD) say(`\nseed ${scenario.seed}: ${kind}\n${tell(difference)}\n`);
  if (seeds.length >= Number(values.shrink)) return;
  const small = await shrink(scenario, difference, each => twin.tryAll(each));
  const [again] = await twin.tryAll([small]);
  const text = report(kind, small, again ?? difference, again !== null);
  say(text);
  save(fileName(kind, scenario.seed), text);
}

async function runSeeds(twin: Twin): Promise<void> {
  const features = featuresOf(values.only, values.without);
  let [statements, ms] = [0, 0];
  for (let seed = Number(values.seed); statements < Number(values.statements); seed += batch) {
    const scenarios = Array.from({ length: batch }, (_, i) => generate(seed + i, features));
    const before = { statements: twin.statements, ms: performance.now() };
    const differences = await twin.tryAll(scenarios);
    statements += twin.statements - before.statements;
    ms += performance.now() - before.ms;
    for (const [i, difference] of differences.entries()) if (difference !== null) await note(twin, scenarios[i]!, difference);
    const perSecond = Math.round((statements / ms) * 1000);
    say(
      `up to seed ${seed + batch - 1}: ${statements} statements, ${perSecond} a second, ${[...found.values()].flat().length} differences`,
    );
  }
  say(`it took ${twin.times()}`);
  for (const [what, times] of [...twin.allowed].sort(([, a], [, b]) => b - a)) say(`allowed ${times} times: ${what}`);
  for (const [kind, seeds] of [...found].sort(([, a], [, b]) => b.length - a.length))
    process.stdout.write(`${String(seeds.length).padStart(6)}  ${kind}  (seeds ${seeds.slice(0, 5).join(', ')})\n`);
}

/** Runs the scripts in these files that match `--named`. Differences are printed and saved to `--findings`. */
async function runScripts(twin: Twin, files: readonly string[]): Promise<void> {
  const scripts = files.flatMap(readScripts).filter(({ name }) => name.includes(values.named));
  const differences: (Difference | null)[] = [];
  for (let at = 0; at < scripts.length; at += batch)
    differences.push(...(await twin.tryAll(scripts.slice(at, at + batch).map(({ scenario }) => scenario))));
  for (const [i, { name, isOpen, scenario }] of scripts.entries()) {
    const difference = differences[i]!;
    if (difference === null) {
      process.stdout.write(`same   ${name}${isOpen ? ' (was open: take the word away)' : ''}\n`);
      continue;
    }
    process.stdout.write(`DIFFER ${name}\n${tell(difference)}\n`);
    found.set(name, [0]);
    save(fileName(name, 0), report(name, scenario, difference, true));
  }
}

const servers = await TwinServers.start(values.data);
try {
  const twin = new Twin(servers, values.against === 'primary' ? 'primary' : 'router');
  if (values.scripts) {
    await runScripts(twin, SCRIPTS);
    for (const file of CAREFUL_SCRIPTS) {
      await runScripts(twin, [file]);
    }
  } else await (values.script === undefined ? runSeeds(twin) : runScripts(twin, values.script));
} finally {
  await (values.keep ? servers.letGo() : servers.stop());
}
process.exitCode = found.size === 0 ? 0 : 1;
