import { CatalogGraph, CatalogIndex, CatalogSnapshot, LatestCatalogLookup, SqlClassifier } from '@understudy/sql';
import { frontend } from '@understudy/wire';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { readParse } from '../../../../test/support/wire-messages.ts';
import { BackendStatementCache, type ClientPreparedStatement } from '../../src/backend/prepared-statements.ts';
import { isWorthPreparing, QueryTextCache } from '../../src/backend/query-text-cache.ts';
import type { StatementDescription } from '../../src/backend/statement-description.ts';
import { CatalogCache } from '../../src/catalog/catalog-cache.ts';
import { CatalogPoller, type CatalogPollerOptions } from '../../src/catalog/catalog-poller.ts';
import { loadSqlParser } from '../../src/catalog/sql-parser.ts';
import { recordStatementRunStats } from '../../src/lanes/lane-manager.ts';
import { DEFAULT_ROUTER_OPTIONS } from '../../src/options.ts';
import type { ClientRequest } from '../../src/requests/client-request.ts';
import { freeSentMessagesOfOversizedBatch } from '../../src/requests/client-request.ts';
import { analyzeRequest } from '../../src/requests/description/analyze-request.ts';
import { describeRequest } from '../../src/requests/description/describe-request.ts';
import { RequestReader, type RequestReceiver } from '../../src/requests/request-reader.ts';
import { planRequest } from '../../src/session/plan/plan-request.ts';
import { IDLE_ROUTE_CONTEXT } from '../../src/session/plan/route.ts';
import { type Transport } from '../../src/session/plan/transport.ts';
import { describeSessionForCheckout } from '../../src/state/checkout-facts.ts';
import { createSession } from '../requests.ts';

const classifier = new SqlClassifier({ parser: await loadSqlParser() });
let ids = 0;
const texts = new QueryTextCache(classifier, () => ++ids);

/** Returns the request that these messages form. */
function requestOf(...messages: readonly Buffer[]): ClientRequest {
  let request: ClientRequest | null = null;
  const receiver: RequestReceiver = {
    onRequest: made => {
      request = made;
    },
    onCopy: () => undefined,
    getOutcome: () => 'done',
    mayParameterTypeAddEffects: () => false,
    areEarlierRequestsDone: () => true,
    leavesReplica: () => false,
    getStanding: () => 'other',
    onTerminate: () => undefined,
    usesUtf8: () => true,
    countStartupResets: () => 0,
    canScanSql: () => true,
    resume: () => undefined,
    nowMs: () => 0,
  };
  const reader = new RequestReader(receiver, classifier, texts, { ...DEFAULT_ROUTER_OPTIONS, maxBatchBytes: 1 << 20 });
  for (const message of messages) reader.onFrame(message[0] as number, message, 0, message.length);
  if (request === null) throw new Error('no request');
  return request;
}

const extended = (sql: string, maxRows = 0): Buffer[] => [
  frontend.encodeParse('', sql),
  frontend.encodeBind('', ''),
  frontend.encodeDescribe({ kind: 'portal', name: '' }),
  frontend.encodeExecute('', maxRows),
  frontend.SYNC,
];
const text = (sql: string) => {
  const parse = frontend.encodeParse('', sql);
  const start = parse.indexOf(0, 5) + 1;
  return texts.getOrCreate(parse, start, parse.indexOf(0, start), parse.length);
};
const withRunHistory = (request: ClientRequest, ms = 1, bytes = 100): ClientRequest => {
  for (let i = 0; i < 3; i++) for (const one of new Set(request.texts)) recordStatementRunStats(one, ms, bytes);
  return request;
};

const catalogLookup = new LatestCatalogLookup();
catalogLookup.snapshot = new CatalogSnapshot(new CatalogGraph(new CatalogIndex()), null);
function transportOf(request: ClientRequest, state = createSession()): Transport {
  const plan = planRequest(request, state, {
    ...IDLE_ROUTE_CONTEXT,
    status: state.status,
    allowsLanes: true,
    hasSharedLogin: true,
    session: describeSessionForCheckout(state, { hasEnded: false }),
    sendContext: {
      textCache: texts,
      maxServerStatements: 10,
      catalogLookup,
      catalog: new CatalogCache(new CatalogPoller({} as CatalogPollerOptions), null),
    },
  });
  return plan.kind === 'server' ? { mayShare: plan.mayShare, lane: plan.lane } : { mayShare: false, lane: null };
}
const canMultiplex = (request: ClientRequest): boolean => transportOf(request).lane !== null;

const send = (cache: BackendStatementCache, message: Buffer): void => cache.onMessageSent(message, 0);

describe('which reads can be multiplexed', () => {
  it('accepts a plain read that has been fast and small', () => {
    const request = requestOf(...extended('select id from a where id = 1'));
    expect(canMultiplex(request)).toBe(false);
    expect(canMultiplex(withRunHistory(request))).toBe(true);
    expect(canMultiplex(withRunHistory(requestOf(frontend.encodeQuery('select id from b where id = 1'))))).toBe(true);
  });

  it.each([
    ['slow', () => withRunHistory(requestOf(...extended('select 1 from slow')), 50)],
    ['large', () => withRunHistory(requestOf(...extended('select 1 from large')), 1, 1_000_000)],
    ['volatile', () => withRunHistory(requestOf(...extended('select random() from v')))],
    ['a write', () => withRunHistory(requestOf(...extended('insert into w values (1)')))],
    ['locking', () => withRunHistory(requestOf(...extended('select 1 from l for update')))],
    ['two statements', () => withRunHistory(requestOf(frontend.encodeQuery('select 1 from t1; select 2 from t2')))],
    ['an Execute with a row limit', () => withRunHistory(requestOf(...extended('select 1 from limited', 5)))],
    [
      'two executions in one request',
      () =>
        withRunHistory(requestOf(...extended('select 1 from twice').slice(0, 4), ...extended('select 1 from twice'))),
    ],
    [
      'an incomplete request',
      () => ({ ...withRunHistory(requestOf(...extended('select 1 from open'))), complete: false }),
    ],
    [
      'a request that a lane rejected',
      () => {
        const request = withRunHistory(requestOf(...extended('select 1 from back')));
        request.progress.recordAttempt({ kind: 'no-lane' });
        return request;
      },
    ],
  ])('rejects a request: %s', (_why, make) => {
    expect(canMultiplex(make())).toBe(false);
  });

  it.each(['statement_timeout', 'transaction_timeout', 'lock_timeout'])(
    'shares no read under a %s at any level',
    name => {
      const request = withRunHistory(requestOf(frontend.encodeQuery('select 1')));
      const sessions = [
        createSession({ [name]: '1s' }),
        createSession({}, { [name]: '1000' }),
        createSession({ [name]: '0' }, { [name]: '1000' }),
      ];
      expect(sessions.map(state => transportOf(request, state).mayShare)).toEqual([false, false, true]);
    },
  );
});

const description = (resultColumnsKey: string, ...types: readonly number[]): StatementDescription => {
  const parameterTypes = Buffer.alloc(2 + 4 * types.length);
  parameterTypes.writeInt16BE(types.length);
  types.forEach((oid, i) => parameterTypes.writeInt32BE(oid, 2 + 4 * i));
  return { parameterTypes, resultColumnsKey };
};

describe('QueryTextCache', () => {
  it('returns one entry for identical bytes', () => {
    const a = text('select 1 as same');
    expect(text('select 1 as same')).toBe(a);
    expect(text('select 2 as same')).not.toBe(a);
  });

  it('shares a statement between equal descriptions in the same scope', () => {
    const a = text('select $1 as alike');
    const first = texts.recordParse(a, description('x', 25), '', '');
    expect(texts.recordParse(a, description('x', 25), '', '')).toBe(first);
    for (const other of [
      texts.recordParse(a, description('y', 25), '', ''),
      texts.recordParse(a, description('x', 23), '', ''),
      texts.recordParse(a, description('x', 25), 'other', ''),
      texts.recordParse(a, description('x', 25), '', null),
    ])
      expect(other.backendStatementName).not.toBe(first.backendStatementName);
    expect(texts.recordParse(a, description('x', 25), '', '')).toBe(first);
  });

  it('prepares a statement again with its original parameter types', () => {
    const statement = texts.recordParse(text('select $1 as typed'), description('x', 23), '', '');
    expect(readParse(statement.parseMessage)).toEqual({
      name: statement.backendStatementName,
      text: 'select $1 as typed',
      parameterTypes: [23],
    });
  });

  it('limits the number of statements per text', () => {
    const a = text('select 1 as shifting');
    for (let i = 0; i < 100; i++) texts.recordParse(a, description(String(i)), '', `tenant ${i}`);
    expect(a.statements.length).toBeLessThan(10);
    expect(a.parseResults?.size).toBeLessThan(70);
  });

  it('prepares a text only if it recurs and is a single query or DML statement', () => {
    expect(isWorthPreparing(text('select 1 as once'))).toBe(false);
    text('select 1 as again');
    expect(isWorthPreparing(text('select 1 as again'))).toBe(true);
    for (const sql of ['begin', 'create table x ()', 'set work_mem = 1', 'no sql']) {
      text(sql);
      expect([sql, isWorthPreparing(text(sql))]).toEqual([sql, false]);
    }
  });

  it('limits the number of texts', () => {
    for (let i = 0; i < 30_000; i++) text(`select ${i} as filler`);
    expect(text('select 29999 as filler').useCount).toBe(2);
    expect(text('select 0 as filler').useCount).toBe(1);
  });

  it('limits the total size of long texts', () => {
    for (let i = 0; i < 2000; i++) text(`select ${String(i).padStart(15_000)} as long`);
    expect(text(`select ${String(1999).padStart(15_000)} as long`).useCount).toBe(2);
    expect(text(`select ${String(0).padStart(15_000)} as long`).useCount).toBe(1);
  });
});

describe('BackendStatementCache', () => {
  const statement = (sql: string) => texts.predictStatement(text(sql), '', '');

  it('counts an unconfirmed Parse only within its own group', () => {
    const cache = new BackendStatementCache();
    const settled = cache.add(statement('select 1'));
    expect(cache.has(statement('select 1'))).toBe(true);
    send(cache, frontend.SYNC);
    expect(cache.has(statement('select 1'))).toBe(false);
    settled('prepared');
    expect(cache.has(statement('select 1'))).toBe(true);
  });

  it('a failure of an older attempt does not undo a newer one', () => {
    const cache = new BackendStatementCache();
    const first = cache.add(statement('select 1'));
    send(cache, frontend.SYNC);
    const second = cache.add(statement('select 1'));
    first('absent');
    second('prepared');
    expect(cache.has(statement('select 1'))).toBe(true);
  });

  it('closes a statement whose description turned out different', () => {
    const cache = new BackendStatementCache();
    cache.add(statement('select 1'))('mismatched');
    expect(cache.has(statement('select 1'))).toBe(false);
    expect(cache.takeStatementsToClose(10)).toEqual([statement('select 1').id]);
  });

  it('an unnamed statement that was skipped leaves another in its place', () => {
    const cache = new BackendStatementCache();
    const mine = { clientName: '' } as ClientPreparedStatement;
    const settled = cache.setUnnamed(mine);
    send(cache, frontend.encodeParse('', 'select 1'));
    expect(cache.hasUnnamed(mine)).toBe(true);
    send(cache, frontend.SYNC);
    expect(cache.hasUnnamed(mine)).toBe(false);
    settled('absent');
    cache.setUnnamed(mine)('prepared');
    send(cache, frontend.encodeParse('', 'select 1'));
    send(cache, frontend.SYNC);
    expect(cache.hasUnnamed(mine)).toBe(true);
    send(cache, frontend.encodeParse('', 'begin'));
    expect(cache.hasUnnamed(mine)).toBe(false);
  });

  it('evicts the least recently used statements over the limit', () => {
    const cache = new BackendStatementCache();
    for (let i = 0; i < 12; i++) cache.add(statement(`select ${i}`))('prepared');
    cache.has(statement('select 0'));
    expect(cache.takeStatementsToClose(10)).toEqual([1, 2, 3].map(i => statement(`select ${i}`).id));
    expect(cache.takeStatementsToClose(10)).toEqual([]);
    expect(cache.has(statement('select 1'))).toBe(false);
  });

  it('keeps only the latest of several very large statements', () => {
    const cache = new BackendStatementCache();
    const large = [1, 2, 3].map(i => statement(`select '${String(i).repeat(9 << 20)}'`));
    for (const each of large) cache.add(each)('prepared');
    expect(cache.takeStatementsToClose(10)).toEqual([large[0]!.id, large[1]!.id]);
    expect(cache.takeStatementsToClose(10)).toEqual([]);
  });
});

describe('descriptions', () => {
  const { encodeParse, encodeBind, encodeDescribe, encodeExecute, encodeClose, SYNC } = frontend;

  it('are shared by requests with the same SQL and messages, from the third on', () => {
    const runs = [1, 2, 3, 4, 5].map(() => describeRequest(requestOf(...extended('select 1 as repeated'))));
    expect(runs.map(each => each === runs.at(-1))).toEqual([false, false, true, true, true]);
  });

  it('are shared by savepoints with different names, which each request keeps', () => {
    const [a, b, ...earlier] = [1, 2, 3, 4].map(n => requestOf(frontend.encodeQuery(`savepoint s${n}`)));
    for (const request of earlier) describeRequest(request);
    expect(describeRequest(a!)).toBe(describeRequest(b!));
    expect([a, b].map(each => each!.statements)).toMatchObject([
      [{ control: { name: 's1' } }],
      [{ control: { name: 's2' } }],
    ]);
  });

  it('equal a new analysis, whichever requests were described before', async () => {
    const message = fc.constantFrom(
      ...['', '', 'p'].flatMap(name => [
        ...['1', 'now'].map(value => encodeBind(name, '', [value])),
        ...[0, 5].map(limit => encodeExecute(name, limit)),
        ...(['portal', 'statement'] as const).flatMap(kind => [
          encodeDescribe({ kind, name }),
          encodeClose({ kind, name }),
        ]),
      ]),
    );
    const sql = fc.constantFrom('select $1', 'commit', 'insert into a values ($1)', 'close c1', 'close c2');
    const requests = fc.array(fc.array(message, { maxLength: 3 }), { minLength: 8 });
    const check = (text: string, all: Buffer[][]): void => {
      for (const messages of all) {
        const request = requestOf(encodeParse('', text), ...messages, SYNC);
        expect(describeRequest(request)).toEqual(analyzeRequest(request));
      }
    };
    await fc.assert(fc.property(sql, requests, check), { seed: 1, numRuns: 300 });
  });

  it('of a batch whose messages were freed do not rest on the remaining ones', () => {
    const [parse, describeStatement] = [
      encodeParse('', 'insert into b values ($1)'),
      encodeDescribe({ kind: 'statement', name: '' }),
    ];
    expect(describeRequest(requestOf(parse, describeStatement, SYNC)).mayWrite).toBe(false);
    const batch = requestOf(parse, encodeBind('', '', ['x'.repeat(2 << 20)]), encodeExecute(), describeStatement, SYNC);
    batch.progress.markSent(3);
    expect(freeSentMessagesOfOversizedBatch(batch, 1 << 20)).toHaveLength(2);
    expect(describeRequest(batch).mayWrite).toBe(true);
  });
});
