import { EMPTY_CATALOG_LOOKUP, NO_EFFECTS, SqlClassifier, type TransitiveEffects } from '@understudy/sql';
import { describe, expect, it } from 'vitest';
import { loadSqlParser } from '../../src/catalog/sql-parser.ts';
import {
  addSqlTextToRequest,
  createRequest,
  getCommitOrRollback,
  reclassifyRequest,
  recordCatalogState,
} from '../../src/requests/client-request.ts';
import { describeRequest } from '../../src/requests/description/describe-request.ts';
import { mayCommit } from '../../src/requests/description/outcomes.ts';
import { requestFromSql } from '../requests.ts';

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
    expect(requestFromSql(...texts).destination).toBe(demand);
  });
});

describe('a request whose catalog has changed since it arrived', () => {
  it('is reclassified with the current catalog', async () => {
    let f: TransitiveEffects = NO_EFFECTS;
    const classifier = new SqlClassifier({
      parser: await loadSqlParser(),
      facts: { ...EMPTY_CATALOG_LOOKUP, getFunctionEffects: () => f },
    });
    const request = createRequest('extended', 0);
    const [text, change] = [classifier.classifyText('select f()'), classifier.classifyText('insert into t values (1)')];
    for (const [sql, runs] of [
      [text, false],
      [text, true],
      [change, false],
      [text, true],
    ] as const)
      addSqlTextToRequest(request, sql, runs);
    expect([request.destination, describeRequest(request).sideEffects, request.statements.length]).toEqual([
      'primary',
      'nothing',
      2,
    ]);
    const read = createRequest('query', 0);
    addSqlTextToRequest(read, text, true);
    expect([read.destination, describeRequest(read).mayWrite]).toEqual(['replica', false]);
    f = { primaryReason: 'f() → INSERT', sideEffects: 'state' };
    classifier.invalidate();
    reclassifyRequest(read, classifier);
    reclassifyRequest(request, classifier);
    expect([read.destination, describeRequest(read).mayWrite, describeRequest(read).sideEffects]).toEqual([
      'primary',
      true,
      'state',
    ]);
    expect(request.statements.map(({ reason }) => reason.code)).toEqual(['function-leads', 'function-leads']);
  });

  it('may have written or changed the session if the catalog was stale', () => {
    const request = requestFromSql('select 1');
    expect([describeRequest(request).mayWriteDespiteClassification, describeRequest(request).sideEffects]).toEqual([
      false,
      'nothing',
    ]);
    recordCatalogState(request, true);
    expect([describeRequest(request).mayWriteDespiteClassification, describeRequest(request).sideEffects]).toEqual([
      true,
      'state',
    ]);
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
    const { unresolvedNames, isSyntacticallyRead } = describeRequest(requestFromSql(text));
    expect([unresolvedNames, isSyntacticallyRead]).toEqual([names, isRead]);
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
    expect(describeRequest(requestFromSql(text)).mayWrite).toBe(writes);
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
    expect(mayCommit(requestFromSql(text), status, wrote)).toBe(expected);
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
    expect(describeRequest(requestFromSql(text)).statusAfter[before]).toBe(after);
  });

  it('only a lone COMMIT or ROLLBACK ends a transaction that is lost', () => {
    expect(getCommitOrRollback(requestFromSql('commit'))).toBe('commit');
    expect(getCommitOrRollback(requestFromSql('ABORT'))).toBe('rollback');
    expect(getCommitOrRollback(requestFromSql('commit; select 1'))).toBeNull();
    expect(getCommitOrRollback(requestFromSql('select 1'))).toBeNull();
  });
});

describe('connection losses of a request', () => {
  /** Sends and loses the request once per entry, and returns its attempt count. */
  function attempts(...losses: readonly (readonly [member: string, atMs: number])[]): number {
    const request = requestFromSql('select 1');
    for (const [member, atMs] of losses) {
      request.progress.beginAttempt('dedicated');
      request.progress.recordAttempt({ kind: 'lost', member, atMs });
    }
    return request.progress.attempts;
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
  const request = requestFromSql('begin', ...rows, 'rollback', ...rows);
  expect(request.statements.length).toBeLessThan(100);
  expect(mayCommit(request, 'I', false)).toBe(true);
});
