import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { backend } from '@understudy/wire';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { byTier } from '../support/tier.ts';
import { until } from '../support/wait.ts';
import { ResponseComparator } from './compare.ts';
import { selectFeatures } from './generate/features.ts';
import { generateScenario } from './generate/index.ts';
import { findAllowedDifference, findAllowedDifferences } from './may-differ.ts';
import { formatFailure, ProtocolFuzzer, parseSequence } from './protocol/fuzzer.ts';
import { REGRESSIONS } from './protocol/regressions.ts';
import { type Difference, parseScenario, printScenario, type Scenario } from './scenario.ts';
import { ISOLATED_SCRIPT_FILES, readScripts, SCRIPT_FILES } from './scripts.ts';
import { TwinServers } from './servers.ts';
import { SETTING_LEVEL_SCENARIOS } from './setting-levels.ts';
import { shrinkScenario } from './shrink.ts';
import { Twin } from './twin.ts';

const SESSION_STATE_FILE = ISOLATED_SCRIPT_FILES.find(file => basename(file) === 'session-state.txt')!;
const ALL = selectFeatures(undefined);
/** Neighbouring scripts are mostly variants of one case, so the quick tier runs every third of each file. */
const SCRIPTS_OF_TIER = SCRIPT_FILES.flatMap(file =>
  readScripts(file).filter((_, i) => i % byTier({ quick: 3, full: 1 }) === 0),
);
/** The scripts run in batches, so that the time of one test does not grow with their number. */
const BATCH_SIZE = 100;
const BATCHES = Array.from({ length: Math.ceil(SCRIPTS_OF_TIER.length / BATCH_SIZE) }, (_, i) => ({
  what: `ordinary definitions, batch ${i + 1}`,
  scripts: SCRIPTS_OF_TIER.slice(i * BATCH_SIZE, (i + 1) * BATCH_SIZE),
}));
/** Each of these files costs a new database on four servers, and a new catalog in the router. */
const ISOLATED_FILES_OF_TIER = byTier({
  quick: ISOLATED_SCRIPT_FILES.filter(file => ['after-ddl', 'cursors', 'plans'].includes(basename(file, '.txt'))),
  full: ISOLATED_SCRIPT_FILES,
});

describe('the generator', () => {
  it('is deterministic, and its scenarios survive printing and parsing', () => {
    for (let seed = 1; seed <= 200; seed++) {
      const scenario = generateScenario(seed, ALL);
      expect(generateScenario(seed, ALL)).toEqual(scenario);
      expect({ ...parseScenario(printScenario(scenario)), seed }).toEqual(scenario);
    }
  });
});

describe('the comparison', () => {
  const column = (table: number): Buffer => {
    const frame = Buffer.from(backend.encodeRowDescription(['id']));
    frame.writeInt32BE(table, frame.indexOf(0, 7) + 1);
    return frame;
  };

  it('accepts rows in any order, but not different or additional rows', () => {
    const [one, two] = [backend.encodeDataRow(['1']), backend.encodeDataRow(['2'])];
    const same = (plain: Buffer[], router: Buffer[]): boolean => new ResponseComparator().same(plain, router);
    expect([same([one, two], [two, one]), same([one, two], [two, two]), same([one], [one, one])]).toEqual([
      true,
      false,
      false,
    ]);
  });

  it('requires a consistent mapping between the table OIDs of both sides', () => {
    const comparison = new ResponseComparator();
    expect(comparison.same([column(20_001)], [column(30_001)])).toBe(true);
    expect(comparison.same([column(20_001)], [column(30_001)])).toBe(true);
    expect(comparison.same([column(20_001)], [column(30_002)])).toBe(false);
    expect(comparison.same([column(20_002)], [column(30_001)])).toBe(false);
  });

  it('accepts only the listed differences', () => {
    const refused = ['E S:ERROR C:55P03 M:could not obtain lock on row in relation "t"', 'Z I'];
    const answered = ['D "1"', 'C SELECT 1', 'Z I'];
    expect(findAllowedDifference({ step: '', setup: '', plain: refused, router: answered })?.what).toBe(
      'Locks and reads',
    );
    expect(findAllowedDifference({ step: '', setup: '', plain: answered, router: refused })).toBeNull();
  });

  it('accepts a step with several groups only if the difference in each is allowed', () => {
    const invalid = ['E V:ERROR C:0A000 M:cached plan must not change result type', 'Z I'];
    const timeout = 'E V:ERROR C:55P03 M:canceling statement due to lock timeout';
    const plain = [
      'E V:ERROR C:08P01 M:bind message supplies 0 parameters',
      'Z I',
      `${timeout} P:15`,
      'Z I',
      'D "1"',
      'Z I',
    ];
    const endingWith = (row: string) =>
      findAllowedDifferences({ step: '', setup: '', plain, router: [...invalid, timeout, 'Z I', row, 'Z I'] });
    expect([endingWith('D "1"')?.length, endingWith('D "2"')]).toEqual([2, null]);
  });

  it('accepts an extra notification after UNLISTEN, but never a missing one', () => {
    const [one, two] = ['A from somebody: c 1', 'A from somebody: c 2'];
    const allows = (plain: string[], router: string[], hasUnlistened: boolean): boolean =>
      findAllowedDifference({ step: '', setup: '', plain, router, hasUnlistened }) !== null;
    expect([
      allows([one], [one, two], true),
      allows([one], [one, two], false),
      allows([one], [two, two], true),
    ]).toEqual([true, false, false]);
  });

  it('accepts a refusal after a row limit only if the limit was that of a write', () => {
    const seen = {
      setup: '',
      plain: ['2', 'D "6"', 's', '2', 'C UPDATE 0', 'Z I'],
      router: ['2', 'D "6"', 's', 'E C:0A000 M:it follows a write with a row limit', 'Z I'],
    };
    const allowedAfter = (sql: string) =>
      findAllowedDifference({
        ...seen,
        step: `a P '' ${sql} | D S '' | B '' '' [] | E '' 1 | B '' s2 [] | E '' 0 | S`,
      });
    expect([allowedAfter('update t set n = 6 returning n') !== null, allowedAfter('select n from t') !== null]).toEqual(
      [true, false],
    );
  });
});

describe('the shrinker', () => {
  it('keeps only the steps and objects needed to reproduce a difference', async () => {
    const scenario = generateScenario(7, selectFeatures('transactions,settings,extended'));
    const steps = [...scenario.steps, ...parseScenario('a Q one\nb Q select 1\na Q two; three').steps];
    const full: Scenario = { ...scenario, setup: ['x', 'needed', 'y'], steps };
    const difference = (at: number): Difference => ({ at, step: '', plain: ['D "1"'], router: ['D "2"'], route: '' });
    const differs = ({ setup, steps: left }: Scenario): boolean => {
      const text = printScenario({ setup, steps: left });
      return /setup needed/.test(text) && /a Q one\n(.*\n)*a Q (two; )?three/.test(text);
    };
    const minimized = await shrinkScenario(full, difference(steps.length - 1), async all =>
      all.map(each => (differs(each) ? difference(0) : null)),
    );
    expect(printScenario(minimized)).toBe('setup needed\na Q one\na Q three');
  });
});

it('has loaded the regression scripts', () => {
  expect(SCRIPT_FILES.flatMap(readScripts).length).toBeGreaterThan(200);
  for (const file of ISOLATED_SCRIPT_FILES) expect(readScripts(file)).not.toEqual([]);
});

describe('G10: a cluster and a plain server', () => {
  let servers: TwinServers;
  let twin: Twin;
  let directory = '';
  beforeAll(async () => {
    directory = mkdtempSync(join(tmpdir(), 'understudy-twin-'));
    servers = await TwinServers.start(directory);
    twin = new Twin(servers, 'router');
  });
  afterAll(async () => {
    await servers.stop();
    rmSync(directory, { recursive: true, force: true });
  });

  it('differ when an eventual read is stale', async () => {
    const script = `setup create table t§(i int)
a connect postgres
b connect postgres understudy.consistency=eventual
b Q select * from t§
- hold
a Q insert into t§ values (1)
b Q select * from t§`;
    // Retry, because the router may send such a read to the primary.
    const difference = await until(
      'a read on a replica',
      async () => (await twin.runAll([parseScenario(script)]))[0] ?? null,
    );
    expect(difference).toMatchObject({
      at: 5,
      plain: ['T i(23 1 4 -1 0)', 'D "1"', 'C SELECT 1', 'Z I'],
      router: ['T i(23 1 4 -1 0)', 'C SELECT 0', 'Z I'],
    });
  });

  it.each(
    [...BATCHES, ...ISOLATED_FILES_OF_TIER.map(file => ({ what: basename(file, '.txt'), scripts: readScripts(file) }))]
      .map(({ what, scripts }) => ({ what, scripts: scripts.filter(({ isOpen }) => !isOpen) }))
      .filter(({ scripts }) => scripts.length > 0),
  )('respond identically to the regression scripts: $what', async ({ what, scripts }) => {
    const differences = await twin.runAll(scripts.map(({ scenario }) => scenario));
    expect(twin.usesReplicas).toBe(!what.startsWith('every-'));
    expect(scripts.flatMap(({ name }, i) => (differences[i] === null ? [] : [{ name, ...differences[i] }]))).toEqual(
      [],
    );
  });

  it.each([50, 2])('respond identically to sessions with state, with a pool of %i', async poolSize => {
    await servers.setPoolSize(poolSize);
    onTestFinished(() => servers.setPoolSize(null));
    for (const { name, scenario } of readScripts(SESSION_STATE_FILE))
      expect((await twin.runAll([scenario]))[0], name).toBeNull();
  });

  it('respond identically at whichever level a setting is set', { tags: 'slow' }, async () => {
    const differences = await twin.runAll(SETTING_LEVEL_SCENARIOS.map(({ scenario }) => scenario));
    expect(
      SETTING_LEVEL_SCENARIOS.flatMap(({ name }, i) => (differences[i] === null ? [] : [{ name, ...differences[i] }])),
    ).toEqual([]);
  });

  // When one of these fails because the router was fixed, remove "(open)" from the script's heading.
  it.each([...SCRIPT_FILES, ...ISOLATED_SCRIPT_FILES].flatMap(readScripts).filter(({ isOpen }) => isOpen))(
    'still differ in the open script: $name',
    { tags: 'slow' },
    async ({ scenario }) => {
      const [difference] = await twin.runAll([scenario]);
      expect(difference).toMatchObject({ step: expect.not.stringMatching(/^setup$/) as string });
    },
  );

  it('respond identically to sequences of protocol messages', async () => {
    await servers.recreateDatabase();
    const fuzzer = await ProtocolFuzzer.start(servers.plain, servers.router);
    onTestFinished(() => fuzzer.stop());
    for (const text of REGRESSIONS) expect(await fuzzer.compare(parseSequence(text), 1), text).toBeNull();
    expect([fuzzer.compared, fuzzer.known.size]).toEqual([REGRESSIONS.length, 0]);
    expect((await fuzzer.runSeeds(1, byTier({ quick: 200, full: 500 }), 1)).map(formatFailure)).toEqual([]);
  });

  it.each([
    ['the default limits', selectFeatures(undefined, 'limits')],
    ['drawn limits', ALL],
  ])('respond identically to random sessions, with %s', async (_, features) => {
    const length = byTier({ quick: 8, full: 40 });
    const scenarios = Array.from({ length }, (_, i) => generateScenario(i + 1, features));
    const before = twin.statements;
    expect((await twin.runAll(scenarios)).filter(difference => difference !== null)).toEqual([]);
    expect(twin.statements - before).toBeGreaterThan(17.5 * length);
  });
});
