import { describe, expect, it } from 'vitest';
import { HARMLESS, NO_FACTS, type Outcome, SqlClassifier } from '@understudy/core/sql';
import { sqlParser } from '../../src/statements/sql-parser.ts';
import {
  addText,
  endsTransaction,
  judgeAnew,
  leftovers,
  looksLikeRead,
  mayCommit,
  mayWrite,
  mayWriteUnseen,
  newUnit,
  noteLoss,
  statusAfter,
  unknownNames,
} from '../../src/units/client-unit.ts';
import { unitOf } from '../units.ts';

describe('the kind of server that a request needs', () => {
  it.each([
    [['select 1'], 'replica'],
    [['select 1', 'select 2'], 'replica'],
    [['select 1', 'insert into t values (1)'], 'primary'],
    [['select 1', "set work_mem = '1MB'"], 'primary'],
    [['set work_mem = 1'], 'session'],
    [['begin'], 'session'],
    [['show understudy.token'], 'router'],
    [['select nextval(1)'], 'primary'],
    [['select pg_sleep(1)', 'begin'], 'primary'],
  ] as const)('%j: %s', (texts, demand) => {
    expect(unitOf(...texts).demand).toBe(demand);
  });
});

describe('a request whose catalog has changed since it arrived', () => {
  it('is reclassified with the current catalog', async () => {
    let f: Outcome = HARMLESS;
    const classifier = new SqlClassifier({ parser: await sqlParser(), facts: { ...NO_FACTS, function: () => f } });
    const unit = newUnit('extended', 0);
    const [text, change] = [classifier.classifyText('select f()'), classifier.classifyText('insert into t values (1)')];
    for (const [sql, runs] of [
      [text, false],
      [text, true],
      [change, false],
      [text, true],
    ] as const)
      addText(unit, sql, runs);
    expect([unit.demand, leftovers(unit), unit.statements.length]).toEqual(['primary', 'nothing', 2]);
    const read = newUnit('query', 0);
    addText(read, text, true);
    expect([read.demand, mayWrite(read)]).toEqual(['replica', false]);
    f = { harm: 'f() → INSERT', leaves: 'state' };
    classifier.functionsChanged();
    judgeAnew(read, classifier);
    judgeAnew(unit, classifier);
    expect([read.demand, mayWrite(read), leftovers(read)]).toEqual(['primary', true, 'state']);
    expect(unit.statements.map(({ reason }) => reason.code)).toEqual(['function-leads', 'function-leads']);
  });

  it('may have written or changed the session if the catalog was stale', () => {
    const unit = unitOf('select 1');
    expect([mayWriteUnseen(unit), leftovers(unit)]).toEqual([false, 'nothing']);
    unit.isUnproven = true;
    expect([mayWriteUnseen(unit), leftovers(unit)]).toEqual([true, 'state']);
  });
});

describe('unresolved names', () => {
  it.each([
    ['select f(), app.g()', ['.f()', 'app.g()'], true],
    ['select 1', [], true],
    ['copy t to stdout', [], true],
    ['copy t from stdin', [], false],
    ['select 1; begin', [], false],
    ['', [], false],
  ])('%s', (text, names, isRead) => {
    expect([unknownNames(unitOf(text)), looksLikeRead(unitOf(text))]).toEqual([names, isRead]);
  });
});

describe('what a request may change', () => {
  it.each([
    ['select 1', false],
    ['insert into t values (1)', true],
    ['begin', false],
    ["set work_mem = '1MB'", false],
    ['call p()', true],
    ['select unheard_of(1)', true],
    ['create table t (i int)', true],
    ['copy t from stdin', true],
    ['copy t to stdout', false],
    ['no sql at all', true],
    ['show work_mem', false],
    ["commit prepared 'x'", true],
    ['execute prepared_before', true],
    ['copy (delete from t returning i) to stdout', true],
    ['explain analyze insert into t values (1)', true],
    ['select * from t for update', true],
  ])('%s: %s', (text, writes) => {
    expect(mayWrite(unitOf(text))).toBe(writes);
  });

  it.each([
    ['insert into t values (1)', 'I', false, true],
    ['insert into t values (1)', 'T', true, false],
    ['select 1', 'I', false, false],
    ['commit', 'T', true, true],
    ['commit', 'T', false, false],
    ['rollback', 'T', true, false],
    ['begin; insert into t values (1); commit', 'I', false, true],
    ['begin; insert into t values (1)', 'I', false, false],
    ['begin; insert into t values (1); rollback', 'I', false, false],
    ["prepare transaction 'x'", 'T', true, true],
    ["commit prepared 'x'", 'I', false, true],
    ['do $$ begin end $$', 'I', false, true],
  ] as const)('%s in status %s, wrote before: %s: may commit: %s', (text, status, wrote, expected) => {
    expect(mayCommit(unitOf(text), status, wrote)).toBe(expected);
  });

  it.each([
    ['begin', 'I', 'T'],
    ['commit', 'T', 'I'],
    ['commit and chain', 'T', 'T'],
    ['begin; commit; begin', 'I', 'T'],
    ['select 1', 'T', 'T'],
    ['rollback', 'E', 'I'],
    ['rollback to a', 'E', 'E'],
  ] as const)('%s takes status %s to %s', (text, before, after) => {
    expect(statusAfter(unitOf(text), before)).toBe(after);
  });

  it('only a lone COMMIT or ROLLBACK ends a transaction that is lost', () => {
    expect(endsTransaction(unitOf('commit'))).toBe('commit');
    expect(endsTransaction(unitOf('ABORT'))).toBe('rollback');
    expect(endsTransaction(unitOf('commit; select 1'))).toBeNull();
    expect(endsTransaction(unitOf('select 1'))).toBeNull();
  });
});

describe('connection losses of a request', () => {
  /** Sends and loses the request once per entry, and returns its attempt count. */
  function attempts(...losses: readonly (readonly [member: string, atMs: number])[]): number {
    const unit = unitOf('select 1');
    for (const [member, atMs] of losses) {
      unit.attempts += 1;
      noteLoss(unit, member, atMs);
    }
    return unit.attempts;
  }

  it('count once per server failure, however many connections were lost', () => {
    expect(attempts(['n1', 0])).toBe(1);
    expect(attempts(['n1', 0], ['n1', 40], ['n1', 90], ['n2', 95], ['n2', 130])).toBe(2);
  });

  it('count separately for successive failures of different servers or of the same server', () => {
    expect(attempts(['n1', 0], ['n2', 10], ['n1', 20])).toBe(3);
    expect(attempts(['n1', 0], ['n1', 1000], ['n1', 2000])).toBe(3);
  });
});

it('a batch does not record repetitions of the same statement', () => {
  const rows = Array.from({ length: 1000 }, () => ['insert into t values (1)', 'delete from u']).flat();
  const unit = unitOf('begin', ...rows, 'rollback', ...rows);
  expect(unit.statements.length).toBeLessThan(100);
  expect(mayCommit(unit, 'I', false)).toBe(true);
});
