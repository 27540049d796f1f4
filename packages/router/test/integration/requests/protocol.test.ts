import { frontend } from '@understudy/wire';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { CREDENTIALS } from '../../../../../test/support/postgres-fixture.ts';
import { type ProxyFixture, startProxyFixture } from '../../../../../test/support/proxy-fixture.ts';
import { formatWireMessage, WireClient } from '../../../../../test/support/wire-client.ts';
import { encodeCopyFail } from '../../../../../test/support/wire-messages.ts';
import { AUTOCOMMIT_EXCHANGES } from '../support/autocommit-exchanges.ts';
import { COPY_EXCHANGES } from '../support/copy-exchanges.ts';
import { COPY_DONE, copyData, type ExchangeStep, type Exchanges, step } from '../support/exchanges.ts';
import { FAILURE_EXCHANGES } from '../support/failure-exchanges.ts';

const {
  encodeBind,
  encodeClose,
  encodeDescribe: describeTarget,
  encodeExecute,
  FLUSH,
  encodeParse,
  encodeQuery,
  SYNC,
} = frontend;
const statement = (name: string) => ({ kind: 'statement', name }) as const;
const portal = (name: string) => ({ kind: 'portal', name }) as const;

/** Edge cases of the protocol, as raw messages. The proxy must respond to each as PostgreSQL does. */
const TRAPS: Exchanges = {
  'trap 1: several Syncs in one packet': [
    step(
      3,
      encodeParse('', 'select 1'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
      SYNC,
      encodeParse('', 'select 2'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
    ),
  ],
  'trap 1: a pipeline of reads and writes in one packet': [
    step(
      4,
      ...['create temp table p (i int)', 'insert into p values (1)', 'select i from p', 'drop table p'].flatMap(sql => [
        encodeParse('', sql),
        encodeBind('', ''),
        encodeExecute(),
        SYNC,
      ]),
    ),
  ],
  'trap 1: several simple queries in one packet': [
    step(3, encodeQuery('select 1'), encodeQuery('select 2'), encodeQuery('select 3')),
  ],
  'trap 4: Flush returns the response to Describe before the Sync': [
    step('T', encodeParse('', 'select 1 as one'), describeTarget(statement('')), FLUSH),
    step(1, encodeBind('', ''), encodeExecute(), SYNC),
  ],
  'trap 4: Flush after Execute': [
    step('C', encodeParse('', 'select 1'), encodeBind('', ''), encodeExecute(), FLUSH),
    step(1, SYNC),
  ],
  'Flush after a Parse that fails: everything is skipped up to the Sync': [
    step('E', encodeParse('', 'selec 1'), FLUSH),
    step(
      2,
      encodeParse('', 'select 1'),
      describeTarget(statement('')),
      FLUSH,
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
      encodeQuery('select 2'),
    ),
    step(1, encodeQuery('begin')),
    step('E', encodeParse('', 'select nothing'), FLUSH),
    step(1, SYNC),
    step(1, encodeParse('', 'select 1'), SYNC),
    step(1, encodeQuery('rollback')),
  ],
  'Flush after Describe, without executing the statement': [
    step('T', encodeParse('', 'select 1 as one'), describeTarget(statement('')), FLUSH),
    step(1, SYNC),
  ],
  'trap 3: a request that begins as a read and turns into a write': [
    step('T', encodeParse('r', 'select 1'), describeTarget(statement('r')), FLUSH),
    step(
      1,
      encodeBind('', 'r'),
      encodeExecute(),
      encodeParse('', 'create temp table turned (i int)'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
    ),
    step(1, encodeQuery('drop table turned')),
    step(1, encodeClose(statement('r')), SYNC),
  ],
  'trap 6: an error skips to the next Sync': [
    step(
      2,
      encodeParse('', 'select 1/0'),
      encodeBind('', ''),
      encodeExecute(),
      encodeParse('', 'select 1'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
      encodeParse('', 'select 7'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
    ),
  ],
  'trap 7: a failed Parse, then Close of it': [
    step(2, encodeParse('bad', 'selec 1'), SYNC, encodeClose(statement('bad')), SYNC),
  ],
  'Bind to a statement that does not exist': [step(1, encodeBind('', 'nothing'), encodeExecute(), SYNC)],
  'trap 9: Describe of a statement that does not exist': [step(1, describeTarget(statement('nothing')), SYNC)],
  'Bind to an internal statement name of the proxy': [step(1, encodeBind('', 'understudy_1'), encodeExecute(), SYNC)],
  'the same name parsed twice': [
    step(1, encodeParse('twice', 'select 1'), SYNC),
    step(1, encodeParse('twice', 'select 2'), SYNC),
    step(1, encodeClose(statement('twice')), SYNC),
  ],
  'a name parsed again after Close, in one pipeline': [
    step(
      3,
      encodeParse('re', 'select 1'),
      SYNC,
      encodeClose(statement('re')),
      encodeParse('re', 'select 2'),
      SYNC,
      encodeBind('', 're'),
      encodeExecute(),
      SYNC,
    ),
    step(1, encodeClose(statement('re')), SYNC),
  ],
  'trap 8: Execute with a row limit, in a transaction': [
    step(1, encodeQuery('begin')),
    step(1, encodeParse('', 'select generate_series(1, 5)'), encodeBind('c', ''), encodeExecute('c', 2), SYNC),
    step(1, encodeExecute('c', 2), SYNC),
    step(1, encodeExecute('c', 2), SYNC),
    step(1, encodeClose(portal('c')), SYNC),
    step(1, encodeQuery('commit')),
  ],
  'trap 8: Execute with a row limit, twice in one request': [
    step(
      1,
      encodeParse('', 'select generate_series(1, 5)'),
      encodeBind('', ''),
      encodeExecute('', 2),
      encodeExecute('', 2),
      encodeExecute('', 0),
      SYNC,
    ),
  ],
  'a portal ends with its implicit transaction': [
    step(2, encodeParse('', 'select 1'), encodeBind('p', ''), SYNC, encodeExecute('p'), SYNC),
  ],
  'Describe of a portal alone': [
    step(1, encodeParse('', 'select 1 as a, 2 as b'), encodeBind('p', ''), describeTarget(portal('p')), SYNC),
  ],
  'trap 10: the unnamed statement survives from one request to the next': [
    step(1, encodeParse('', 'select $1::int', [23]), describeTarget(statement('')), SYNC),
    step(1, encodeBind('', '', ['5']), encodeExecute(), SYNC),
    step(1, encodeBind('', '', ['6']), encodeExecute(), SYNC),
  ],
  'a simple Query drops the unnamed statement': [
    step(1, encodeParse('', 'select 1'), SYNC),
    step(1, encodeQuery('select 2')),
    step(1, encodeBind('', ''), encodeExecute(), SYNC),
  ],
  'trap 30: several statements in one text are one transaction': [
    step(1, encodeQuery('create temp table m (i int primary key)')),
    step(1, encodeQuery('insert into m values (1); select count(*) from m; insert into m values (1)')),
    step(1, encodeQuery('select count(*) from m')),
    step(1, encodeQuery('begin; insert into m values (5); commit; select i from m')),
    step(1, encodeQuery('drop table m')),
  ],
  'an empty query': [
    step(1, encodeQuery('')),
    step(1, encodeQuery(';')),
    step(1, encodeParse('', ''), encodeBind('', ''), encodeExecute(), SYNC),
  ],
  'trap 26: a comment before SET': [
    step(1, encodeQuery("/* hello */ set application_name = 'x'")),
    step(1, encodeQuery('show application_name')),
    step(1, encodeQuery('reset application_name')),
  ],
  'errors in a transaction': [
    step(1, encodeQuery('begin')),
    step(1, encodeQuery('select 1/0')),
    step(1, encodeQuery('select 1')),
    step(1, encodeParse('', 'select 1'), encodeBind('', ''), encodeExecute(), SYNC),
    step(1, encodeQuery('rollback')),
  ],
  savepoints: [
    step(1, encodeQuery('begin')),
    step(1, encodeQuery('savepoint a')),
    step(1, encodeQuery('select 1/0')),
    step(1, encodeQuery('rollback to a')),
    step(1, encodeQuery('select 1')),
    step(1, encodeQuery('commit')),
  ],
  'COPY in with simple Query': [
    step(1, encodeQuery('create temp table c (i int, t text)')),
    step('G', encodeQuery('copy c from stdin')),
    step(1, copyData('1\tone\n'), copyData('2\ttwo\n'), COPY_DONE),
    step(1, encodeQuery('select * from c order by i')),
  ],
  'COPY in with simple Query, data sent ahead': [
    step(1, encodeQuery('create temp table c2 (i int)')),
    step(1, encodeQuery('copy c2 from stdin'), copyData('1\n'), COPY_DONE),
    step(1, encodeQuery('select * from c2')),
  ],
  'trap 20: COPY in that the client aborts': [
    step(1, encodeQuery('create temp table c3 (i int)')),
    step('G', encodeQuery('copy c3 from stdin')),
    step(1, copyData('1\n'), encodeCopyFail('enough')),
  ],
  'trap 20: COPY in with bad data, before its end has arrived': [
    step(1, encodeQuery('create temp table c4 (i int)')),
    step('G', encodeQuery('copy c4 from stdin')),
    step(1, copyData('no number\n'), copyData('2\n'), COPY_DONE),
    step(1, encodeQuery('select count(*) from c4')),
  ],
  'trap 5: COPY in, Flush and Sync among the data': [
    step(1, encodeQuery('create temp table c5 (i int)')),
    step('G', encodeQuery('copy c5 from stdin')),
    step(1, copyData('1\n'), FLUSH, SYNC, copyData('2\n'), COPY_DONE),
    step(1, encodeQuery('select count(*) from c5')),
  ],
  'COPY in with the extended protocol': [
    step(1, encodeQuery('create temp table c6 (i int)')),
    step(
      'G',
      encodeParse('', 'copy c6 from stdin'),
      encodeBind('', ''),
      describeTarget(portal('')),
      encodeExecute(),
      SYNC,
    ),
    step(1, copyData('1\n'), copyData('2\n'), COPY_DONE, SYNC),
    step(1, encodeQuery('select count(*) from c6')),
  ],
  'trap 20: COPY in with the extended protocol and bad data': [
    step(1, encodeQuery('create temp table c7 (i int)')),
    step('G', encodeParse('', 'copy c7 from stdin'), encodeBind('', ''), encodeExecute(), SYNC),
    step(1, copyData('x\n'), COPY_DONE, SYNC),
    step(1, encodeQuery('select count(*) from c7')),
  ],
  'COPY out': [
    step(1, encodeQuery('copy (select generate_series(1, 3)) to stdout')),
    step(1, encodeParse('', 'copy (values (1)) to stdout'), encodeBind('', ''), encodeExecute(), SYNC),
  ],
  'trap 13: SQL-level PREPARE, EXECUTE, DEALLOCATE': [
    step(1, encodeQuery('prepare q (int) as select $1 + 1')),
    step(1, encodeQuery('execute q (1)')),
    step(1, encodeQuery('deallocate q')),
    step(1, encodeQuery('execute q (1)')),
    step(1, encodeQuery('prepare broken as selec')),
    step(1, encodeQuery('execute broken')),
  ],
  'trap 13: DEALLOCATE of a statement prepared over the protocol': [
    step(1, encodeParse('d1', 'select 1'), SYNC),
    step(1, encodeQuery('deallocate d1')),
    step(1, encodeBind('', 'd1'), encodeExecute(), SYNC),
    step(1, encodeParse('d1', 'select 2'), encodeBind('', 'd1'), encodeExecute(), SYNC),
    step(1, encodeParse('', 'deallocate d1'), encodeBind('', ''), encodeExecute(), SYNC),
    step(1, encodeQuery('deallocate d1')),
  ],
  'trap 13: DEALLOCATE between savepoint commands, as psqlODBC sends it': [
    step(1, encodeQuery('begin')),
    ...[
      'SAVEPOINT s;DEALLOCATE "Plan";RELEASE s',
      'SAVEPOINT "é;"; /* ; */ DEALLOCATE PREPARE "Plan" -- ;',
      'DEALLOCATE "Plan"; RELEASE "é;";',
    ].flatMap((sql, i) => [
      step(1, encodeParse('Plan', `select ${i}`), encodeBind('', 'Plan'), encodeExecute(), SYNC),
      step(1, encodeQuery(sql)),
    ]),
    step(1, encodeQuery('SAVEPOINT s;DEALLOCATE "Plan";RELEASE s')),
    step(1, encodeQuery('rollback')),
  ],
  'trap 13: DEALLOCATE between savepoint commands that fail': [
    step(1, encodeParse('d2', 'select 1'), SYNC),
    step(1, encodeQuery('savepoint s; deallocate d2')),
    step(1, encodeQuery('begin')),
    step(1, encodeQuery('savepoint s; release missing; deallocate d2')),
    step(1, encodeQuery('savepoint t; deallocate d2')),
    step(1, encodeQuery('rollback to s')),
    step(1, encodeBind('', 'd2'), encodeExecute(), SYNC),
    step(1, encodeQuery('savepoint t; deallocate d2; release missing')),
    step(1, encodeQuery('rollback')),
    step(1, encodeBind('', 'd2'), encodeExecute(), SYNC),
  ],
  'trap 12: DISCARD ALL drops prepared statements': [
    step(1, encodeParse('gone', 'select 1'), SYNC),
    step(1, encodeQuery('discard all')),
    step(1, encodeBind('', 'gone'), encodeExecute(), SYNC),
  ],
  'trap 12: DEALLOCATE ALL in the middle of a pipeline': [
    step(
      3,
      encodeParse('k', 'select 1'),
      SYNC,
      encodeParse('', 'deallocate all'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
      encodeParse('k', 'select 3'),
      encodeBind('', 'k'),
      encodeExecute(),
      SYNC,
    ),
    step(1, encodeClose(statement('k')), SYNC),
  ],
  'a cursor with hold': [
    step(1, encodeQuery('declare h cursor with hold for select generate_series(1, 3)')),
    step(1, encodeQuery('fetch 2 from h')),
    step(1, encodeQuery('fetch 2 from h')),
    step(1, encodeQuery('close h')),
  ],
  'NOTIFY to the same session': [
    step(1, encodeQuery('listen here')),
    step(1, encodeQuery("notify here, 'hello'")),
    step(1, encodeQuery('unlisten *')),
  ],
  'temporary tables shadow other tables': [
    step(1, encodeQuery('create temp table pg_class_like (i int)')),
    step(1, encodeQuery('insert into pg_class_like values (3)')),
    step(1, encodeQuery('select * from pg_class_like')),
    step(1, encodeQuery('drop table pg_class_like')),
  ],
  'trap 16: a large Bind': [
    step(1, encodeParse('', 'select length($1)'), encodeBind('', '', ['x'.repeat(3_000_000)]), encodeExecute(), SYNC),
  ],
  'trap 3: extended messages before a Query, without Sync': [
    step(1, encodeParse('', 'select 1'), encodeBind('', ''), encodeExecute(), encodeQuery('select 2')),
  ],
  'trap 2: a Describe of a portal waits for Flush, then Sync is held back': [
    step('T', encodeParse('', 'select 1 as one'), encodeBind('', ''), describeTarget(portal('')), FLUSH),
    step('C', encodeExecute(), FLUSH),
    step(1, SYNC),
  ],
  'trap 3: no Sync is added within a group: a later error undoes its beginning': [
    step(1, encodeQuery('create temp table group3 (i int primary key)')),
    step('C', encodeParse('', 'insert into group3 values (1)'), encodeBind('', ''), encodeExecute(), FLUSH),
    step(1, encodeParse('', 'insert into group3 values (1)'), encodeBind('', ''), encodeExecute(), SYNC),
    step(1, encodeQuery('select count(*) from group3')),
  ],
  'trap 8: closing a portal keeps its statement': [
    step(1, encodeQuery('begin')),
    step(1, encodeParse('kept', 'select generate_series(1, 3)'), encodeBind('c', 'kept'), encodeExecute('c', 1), SYNC),
    step(1, encodeClose(portal('c')), SYNC),
    step(1, encodeBind('c', 'kept'), encodeExecute('c', 0), SYNC),
    step(1, encodeQuery('commit')),
    step(1, encodeClose(statement('kept')), SYNC),
  ],
  'trap 25: SET in a transaction that rolls back, SET LOCAL, quoted and empty values': [
    step(1, encodeQuery("set application_name = 'first'")),
    step(1, encodeQuery('begin')),
    step(1, encodeQuery("set application_name = 'second'")),
    step(1, encodeQuery("set local work_mem = '3MB'")),
    step(1, encodeQuery('rollback')),
    step(1, encodeQuery('show application_name')),
    step(1, encodeQuery('show work_mem')),
    step(1, encodeQuery("set application_name to ''")),
    step(1, encodeQuery('show application_name')),
    step(1, encodeQuery('set search_path to "a b", public')),
    step(1, encodeQuery('show search_path')),
    step(1, encodeQuery("select set_config('my.odd', 'it''s \\ odd', false)")),
    step(1, encodeQuery("select current_setting('my.odd')")),
    step(1, encodeQuery('begin')),
    step(1, encodeQuery('set transaction isolation level serializable')),
    step(1, encodeQuery('commit')),
    step(1, encodeQuery('show default_transaction_isolation')),
    step(1, encodeQuery('reset all')),
    step(1, encodeQuery('show application_name')),
  ],
  'trap 28: DISCARD ALL resets what was set': [
    step(1, encodeQuery("set work_mem = '5MB'")),
    step(1, encodeQuery('set search_path to nowhere')),
    step(1, encodeQuery('discard all')),
    step(1, encodeQuery('show work_mem')),
    step(1, encodeQuery('show search_path')),
  ],
  'trap 29: BEGIN, SHOW and SET transaction_read_only mean a server that can write': [
    step(1, encodeQuery('show transaction_read_only')),
    step(1, encodeQuery('begin')),
    step(1, encodeQuery('show transaction_read_only')),
    step(1, encodeQuery('set transaction_read_only = 1')),
    step(1, encodeQuery('create temp table never (i int)')),
    step(1, encodeQuery('rollback')),
    step(1, encodeQuery('begin read only')),
    step(1, encodeQuery('select 1')),
    step(1, encodeQuery('commit')),
    step(1, encodeQuery('select pg_is_in_recovery() from (values (pg_backend_pid())) v')),
    step(1, encodeQuery('start transaction read write')),
    step(1, encodeQuery('create temp table fine (i int)')),
    step(1, encodeQuery('commit')),
    step(1, encodeQuery('drop table fine')),
  ],
  'trap 31: BEGIN with the extended protocol, described': [
    step(1, encodeParse('', 'begin'), describeTarget(statement('')), SYNC),
    step(1, encodeBind('', ''), describeTarget(portal('')), encodeExecute(), SYNC),
    step(1, encodeParse('', 'select 1'), encodeBind('', ''), encodeExecute(), SYNC),
    step(
      2,
      encodeParse('', 'commit'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
      encodeParse('', 'begin'),
      encodeBind('', ''),
      encodeExecute(),
      SYNC,
    ),
    step(1, encodeQuery('rollback')),
  ],
  'trap 32: the options of BEGIN take effect': [
    step(1, encodeQuery('begin isolation level serializable read only deferrable')),
    step(1, encodeQuery('show transaction_isolation')),
    step(1, encodeQuery('show transaction_read_only')),
    step(1, encodeQuery('show transaction_deferrable')),
    step(1, encodeQuery('commit and chain')),
    step(1, encodeQuery('show transaction_isolation')),
    step(1, encodeQuery('commit')),
    step(1, encodeQuery('set session characteristics as transaction isolation level repeatable read')),
    step(1, encodeQuery('begin')),
    step(1, encodeQuery('show transaction_isolation')),
    step(1, encodeQuery('commit')),
    step(1, encodeQuery('reset all')),
  ],
  'trap 34: set_config is not a read': [
    step(1, encodeQuery("select set_config('app.tenant', '7', false)")),
    step(1, encodeQuery("select current_setting('app.tenant')")),
    step(
      1,
      encodeParse('', "select set_config('app.tenant', $1, false)"),
      encodeBind('', '', ['8']),
      encodeExecute(),
      SYNC,
    ),
    step(1, encodeQuery("select current_setting('app.tenant')")),
    step(1, encodeQuery('begin')),
    step(1, encodeQuery("select set_config('app.tenant', '9', true)")),
    step(1, encodeQuery("select current_setting('app.tenant')")),
    step(1, encodeQuery('commit')),
    step(1, encodeQuery("select current_setting('app.tenant')")),
  ],
  'notices come in order': [step(1, encodeQuery("do $$ begin raise notice 'one'; raise notice 'two'; end $$"))],
};

describe('protocol edge cases get the same responses as from PostgreSQL', () => {
  let fixture: ProxyFixture;

  beforeAll(async () => {
    fixture = await startProxyFixture(1);
  });

  afterAll(() => fixture?.close());

  async function runExchange(port: number, steps: readonly ExchangeStep[]): Promise<string[]> {
    const client = await WireClient.login(port, 'postgres', CREDENTIALS.superuser);
    const seen: string[] = [];
    try {
      for (const { send, until } of steps) {
        client.send(...send);
        const received = await (typeof until === 'number' ? client.untilReady(until) : client.until(until));
        seen.push(...received.map(formatWireMessage));
      }
      expect(client.pending).toBe('');
    } catch (error) {
      seen.push(`${(error as Error).message}, after it: ${client.pending}`);
    } finally {
      await client.end();
    }
    return seen;
  }

  test.each(Object.entries({ ...TRAPS, ...COPY_EXCHANGES, ...FAILURE_EXCHANGES, ...AUTOCOMMIT_EXCHANGES }))(
    '%s',
    async (_name, steps) => {
      const direct = await runExchange(fixture.primary.spec.settings.port, steps);
      const proxied = await runExchange(fixture.port, steps);
      // A notification includes the PID of its sender, which differs between the two runs.
      const withoutSenderPid = (lines: readonly string[]): string[] =>
        lines.map(line => (line.startsWith('A ') ? `A ${line.slice(6)}` : line));
      expect(withoutSenderPid(proxied)).toEqual(withoutSenderPid(direct));
    },
  );
});
