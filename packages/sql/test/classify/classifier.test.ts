import { beforeAll, describe, expect, it } from 'vitest';
import {
  describeClassificationReason,
  EMPTY_CATALOG_LOOKUP,
  type FunctionCall,
  isTransactionIndependentRead,
  MAX_SCRIPT_STATEMENTS,
  NO_EFFECTS,
  SqlClassifier,
  type SqlParser,
  StatementCache,
  statementsMayWrite,
  type TransitiveEffects,
} from '../../src/index.ts';
import { loadParser } from '../parser.ts';

let parser: SqlParser;
beforeAll(async () => {
  parser = await loadParser();
});

describe('a second cause is not hidden by the first', () => {
  const classify = (sql: string) => new SqlClassifier({ parser }).classifyText(sql).parsed;

  it.each([
    'SELECT pg_stat_get_numscans($2), nextval($1)',
    'SELECT pg_stat_get_numscans($2), lastval()',
    'SELECT unknown_function() FROM pg_cursors',
  ])('a hint does not send %s to a replica', sql => {
    expect(classify(`/* understudy:replica */ ${sql}`).destination).toBe('primary');
  });

  it('a WITH query that writes also locks rows', () => {
    const [statement] = classify('WITH d AS (DELETE FROM a) SELECT FROM b FOR UPDATE').statements;
    expect([...statement!.facts]).toEqual(expect.arrayContaining(['modifies-rows', 'locks-rows']));
  });
});

describe('SqlClassifier', () => {
  it('parses each fingerprint once', () => {
    const parsed: string[] = [];
    const classifier = new SqlClassifier({
      parser: {
        parse: sql => {
          parsed.push(sql);
          return parser.parse(sql);
        },
      },
    });
    const first = classifier.classifyText('select * from t where a = 1');
    expect(classifier.classifyText('SELECT * FROM t WHERE a = 2 -- again')).toBe(first);
    expect(classifier.analyze(new TextEncoder().encode('select * from t where a = 3')).classification).toBe(first);
    expect(parsed).toEqual(['select * from t where a = 1']);
  });

  it('shares no classification with another classifier that uses the same cache', () => {
    const cache = new StatementCache();
    const destinations = [EMPTY_CATALOG_LOOKUP, { ...EMPTY_CATALOG_LOOKUP, getRelationEffects: () => null }].map(
      facts => new SqlClassifier({ parser, facts, cache }).classifyText('select * from t').parsed.destination,
    );
    expect(destinations).toEqual(['replica', 'primary']);
  });

  it('keeps 20 statements of each of 50 tenants within a tenth of the default limit, and shares their parses', () => {
    const cache = new StatementCache(() => 1.2 * 2 ** 20);
    let parses = 0;
    const counting = { parse: (sql: string) => (parses++, parser.parse(sql)) };
    const tenants = Array.from({ length: 50 }, () => new SqlClassifier({ parser: counting, cache }));
    const columns = Array.from({ length: 12 }, (_, i) => `t.column_${i}`).join();
    const runAll = () =>
      tenants.flatMap(tenant =>
        Array.from({ length: 20 }, (_, i) => tenant.classifyText(`select ${columns} from table_${i} t where id = $1`)),
      );
    runAll();
    expect(parses).toBeLessThanOrEqual(4 * 20);
    parses = 0;
    const entries = runAll();
    expect(runAll().filter((entry, i) => entry !== entries[i]).length).toBe(0);
    expect(parses).toBe(0);
    expect(new Set(entries.map(({ runStats }) => runStats)).size).toBe(1_000);
  });

  it('classifies each statement of a long script, although its fingerprint lacks the repeated ones', () => {
    const classifier = new SqlClassifier({ parser });
    const rows = Array.from({ length: 3_000 }, (_, i) =>
      i % 3 ? `insert into lines values (${i})` : `release s_${i % 2}`,
    );
    const atomic = 'create function f() returns int begin atomic select 1; select 1; select 1; end';
    const statements = [
      'create table lines (i int)',
      ...rows,
      'savepoint s_1',
      ...rows,
      "set app.a = 'b'",
      atomic,
      'commit',
    ];
    expect(classifier.classifyText(statements.join(';')).parsed.statements).toEqual(
      statements.map(each => classifier.classifyText(each).parsed.statements[0]),
    );
  });

  it('analyzes a script up to the limit for its statements', () => {
    const classify = (count: number) =>
      new SqlClassifier({ parser }).classifyText('select;'.repeat(count)).parsed.reason.code;
    expect([classify(MAX_SCRIPT_STATEMENTS), classify(MAX_SCRIPT_STATEMENTS + 1)]).toEqual(['read', 'too-long']);
  });

  it.each([
    "copy (select from t where a in (…)) to stdout with (null '', header true)",
    'create temp table t (a) as values (…) with data',
  ])('analyzes %s alike for any length of the list', text => {
    const classifier = new SqlClassifier({ parser });
    const short = classifier.classifyText(text.replace('…', '1'));
    expect(short.parsed.sideEffects).toBe('nothing');
    expect(classifier.classifyText(text.replace('…', Array(20_000).fill(12345).join()))).toBe(short);
  });

  it('does not take an alias in FOR UPDATE OF for a relation', () => {
    const classifier = new SqlClassifier({
      parser,
      facts: { ...EMPTY_CATALOG_LOOKUP, getRelationEffects: () => null },
    });
    expect(classifier.classifyText('select * from jobs j for update of j').parsed.unknownRelations).toEqual(['jobs']);
  });

  it('sends queries to the primary if the parser fails or they are too long', () => {
    const cache = new StatementCache();
    const broken = new SqlClassifier({
      cache,
      parser: {
        parse: () => {
          throw new Error('trap');
        },
      },
    });
    expect(broken.classifyText('select 1').parsed).toMatchObject({
      destination: 'primary',
      reason: { code: 'parser-failed' },
    });
    expect(broken.classifyText(`select ${'a + '.repeat(30_000)} a`).parsed).toMatchObject({
      destination: 'primary',
      reason: { code: 'too-long' },
    });
    expect(cache.bytes).toBe(0);
  });

  it('classifies a statement again after the parser failed on it', () => {
    let isBroken = false;
    const classifier = new SqlClassifier({
      parser: {
        parse: sql => {
          if (isBroken) throw new Error('injected');
          return parser.parse(sql);
        },
      },
    });
    const prepared = classifier.classifyText('select 1');
    isBroken = true;
    classifier.invalidate();
    classifier.reclassifyIfStale(prepared);
    expect(prepared.parsed).toMatchObject({ destination: 'primary', sideEffects: 'state' });
    const inFlight = classifier.classifyText('set app.tenant = 1');
    isBroken = false;
    expect(classifier.classifyText('set app.tenant = 1').parsed.effects).toMatchObject([{ name: 'app.tenant' }]);
    classifier.reclassifyIfStale(prepared);
    expect(prepared.parsed.destination).toBe('replica');
    classifier.reclassifyIfStale(inFlight);
    expect(inFlight.parsed.sideEffects).toBe('unknown');
  });

  it('assumes anything of a text that only a server of another version may accept', () => {
    expect(new SqlClassifier({ parser }).classifyText('selec 1').parsed.sideEffects).toBe('unknown');
  });

  it('handles the deepest trees that the parser produces', () => {
    const classifier = new SqlClassifier({ parser });
    for (const depth of [100, 1000, 20_000]) {
      const { parsed } = classifier.classifyText(`select ${'a + '.repeat(depth)}nextval('s')`);
      expect(parsed.destination).toBe('primary');
    }
    expect(classifier.classifyText('select 1').parsed.destination).toBe('replica');
  });

  it('reclassifies when the function facts change', () => {
    const known = new Map<string, TransitiveEffects>();
    const facts = {
      ...EMPTY_CATALOG_LOOKUP,
      getFunctionEffects: ({ name }: FunctionCall): TransitiveEffects | null => known.get(name) ?? null,
    };
    const classifier = new SqlClassifier({ parser, facts });
    const statement = classifier.classifyText('select f(1), g(2), lower(a)');
    expect(statement.parsed).toMatchObject({
      destination: 'primary',
      reason: { code: 'function-unknown', detail: 'f' },
    });
    expect(statement.parsed.unknownFunctions.map(call => call.name)).toEqual(['f', 'g']);
    expect(statement.parsed.functions.map(call => call.name)).toEqual(['f', 'g', 'lower']);
    known.set('f', NO_EFFECTS).set('g', NO_EFFECTS);
    classifier.invalidate();
    expect(classifier.classifyText('select f(1), g(2), lower(a)').parsed).toMatchObject({
      destination: 'replica',
      unknownFunctions: [],
      isMultiplexable: true,
    });
    known.set('g', { primaryReason: 'app.g() → INSERT', sideEffects: 'nothing' });
    classifier.invalidate();
    expect(classifier.classifyText('select f(1), g(2), lower(a)').parsed).toMatchObject({
      destination: 'primary',
      reason: { code: 'function-leads', detail: 'app.g() → INSERT' },
    });
  });

  it('remembers that a replica refused a statement until the catalog changes', () => {
    const classifier = new SqlClassifier({ parser });
    const statement = classifier.classifyText('select * from view_that_writes');
    classifier.recordReadOnlyError(statement);
    const again = classifier.classifyText('select * from view_that_writes where true');
    expect(again.parsed.destination).toBe('replica');
    expect(classifier.classifyText('select * from view_that_writes').parsed).toMatchObject({
      destination: 'primary',
      reason: { code: 'refused-read-only' },
      isMultiplexable: false,
    });
    classifier.invalidate();
    expect(classifier.classifyText('select * from view_that_writes').parsed.destination).toBe('replica');
  });

  it.each([
    ['select a from t', true],
    ['select lower(a), now() from t', true],
    ['values (1)', true],
    ['select random()', false],
    ['select pg_sleep(1)', false],
    ['select 1; select 2', false],
    ['explain select 1', false],
    ['select a from t for share', false],
    ['copy t to stdout', false],
    ['/* understudy:primary */ select 1', false],
    ['/* understudy:replica */ select unknown_function()', false],
  ])('isMultiplexable of %s is %s', (sql, expected) => {
    expect(new SqlClassifier({ parser }).classifyText(sql).parsed.isMultiplexable).toBe(expected);
  });

  it('describes reasons in words', () => {
    const { reason } = new SqlClassifier({ parser }).classifyText("select nextval('s')").parsed;
    expect(describeClassificationReason(reason)).toBe('calls a function that writes: nextval');
    expect(describeClassificationReason({ code: 'insert', detail: '' })).toBe('INSERT writes');
  });
});

describe('queries that count as writes', () => {
  let classifier: SqlClassifier;
  beforeAll(() => {
    classifier = new SqlClassifier({ parser });
  });

  it.each([
    '/* understudy:replica */ select f(); insert into t values (1)',
    'declare c cursor with hold for select f()',
  ])('%s', sql => expect(statementsMayWrite(classifier.classifyText(sql).parsed)).toBe(true));

  it('a read that a replica has refused', () => {
    const statement = classifier.classifyText('select * from view_that_writes');
    classifier.recordReadOnlyError(statement);
    expect(statementsMayWrite(statement.parsed)).toBe(true);
  });

  it('a replica hint does not exempt a statement from transaction replay', () => {
    const { parsed } = classifier.classifyText('/* understudy:replica */ select f()');
    expect(isTransactionIndependentRead({ ...parsed, sideEffects: 'nothing' })).toBe(false);
  });
});
