/**
 * The same random sessions on a plain PostgreSQL server and through the router of a real cluster; every answer is compared.
 *
 *   npm run twin -- [--statements 10000] [--seed 1] [--only FEATURE,… | --without FEATURE,…] [--shrink 1] [--findings DIR]
 *   npm run twin -- --script FILE        scenarios that are written down, as a shrunk difference is shown: see scenario.ts
 *   npm run twin -- --scripts            all of ./scripts: what was found once, and its relatives; with `--named WORD` those whose name has it
 *
 * `--batch N` seeds or scripts have their objects made at once; with `--batch 1 --statements 1` one seed is run. `--shrink N` makes the first N differences of each kind short, `--findings` puts them into files. `--against primary` compares with the primary
 * itself, past the router: what differs then is the tester's own fault. `--data DIR --keep` leaves both servers running for the next run.
 */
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

/** Of one kind. */
const MOST_TOLD = 20;

/** What was found, by kind, with the seeds. */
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

/** Those of the files whose name has the word; what differs is told, and put into `--findings`. */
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
