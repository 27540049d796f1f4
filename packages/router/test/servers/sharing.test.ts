import { SqlClassifier } from '@understudy/core/sql';
import { frontend } from '@understudy/wire';
import { describe, expect, it } from 'vitest';
import { ClientReader, type UnitReceiver } from '../../src/units/client-reader.ts';
import type { ClientUnit } from '../../src/units/client-unit.ts';
import { learnRun, mayRide } from '../../src/lanes/lanes.ts';
import { PreparedOnServer, type PreparedStatement } from '../../src/servers/prepared.ts';
import { SettingsSet } from '../../src/servers/settings-set.ts';
import { sqlParser } from '../../src/statements/sql-parser.ts';
import type { Description } from '../../src/servers/description.ts';
import { isWorthPreparing, READ_FOR_MS, Texts } from '../../src/servers/statements.ts';

const classifier = new SqlClassifier({ parser: await sqlParser() });
let ids = 0;
const texts = new Texts(classifier, () => ++ids);

/** Returns the request that these messages form. */
function unitOf(...messages: readonly Buffer[]): ClientUnit {
  let unit: ClientUnit | null = null;
  const receiver: UnitReceiver = {
    onUnit: made => {
      unit = made;
    },
    onCopy: () => undefined,
    takesLoneSync: () => false,
    isAnswered: () => true,
    isForReplica: () => false,
    onTerminate: () => undefined,
    reads: () => true,
    nowMs: () => 0,
  };
  const reader = new ClientReader(receiver, classifier, texts, 1 << 20);
  for (const message of messages) reader.onFrame(message[0] as number, message, 0, message.length);
  if (unit === null) throw new Error('no unit');
  return unit;
}

const extended = (sql: string, maxRows = 0): Buffer[] => [
  frontend.parse('', sql),
  frontend.bind('', ''),
  frontend.describe({ kind: 'portal', name: '' }),
  frontend.execute('', maxRows),
  frontend.SYNC,
];
const text = (sql: string) => {
  const parse = frontend.parse('', sql);
  const start = parse.indexOf(0, 5) + 1;
  return texts.find(parse, start, parse.indexOf(0, start), parse.length);
};
const known = (unit: ClientUnit, ms = 1, bytes = 100): ClientUnit => {
  for (let i = 0; i < 3; i++) for (const one of new Set(unit.texts)) learnRun(one, ms, bytes);
  return unit;
};

describe('which reads can be multiplexed', () => {
  it('accepts a plain read that has been fast and small', () => {
    const unit = unitOf(...extended('select id from a where id = 1'));
    expect(mayRide(unit, SettingsSet.EMPTY)).toBe(false);
    expect(mayRide(known(unit), SettingsSet.EMPTY)).toBe(true);
    expect(mayRide(known(unitOf(frontend.query('select id from b where id = 1'))), SettingsSet.EMPTY)).toBe(true);
  });

  it.each([
    ['slow', () => known(unitOf(...extended('select 1 from slow')), 50)],
    ['large', () => known(unitOf(...extended('select 1 from large')), 1, 1_000_000)],
    ['volatile', () => known(unitOf(...extended('select random() from v')))],
    ['a write', () => known(unitOf(...extended('insert into w values (1)')))],
    ['locking', () => known(unitOf(...extended('select 1 from l for update')))],
    ['two statements', () => known(unitOf(frontend.query('select 1 from t1; select 2 from t2')))],
    ['some rows of it only', () => known(unitOf(...extended('select 1 from limited', 5)))],
    ['two executions in one unit', () => known(unitOf(...extended('select 1 from twice').slice(0, 4), ...extended('select 1 from twice')))],
    ['cut short', () => ({ ...known(unitOf(...extended('select 1 from open'))), complete: false })],
    ['sent back by a lane', () => ({ ...known(unitOf(...extended('select 1 from back'))), alone: true })],
  ])('rejects a request: %s', (_why, make) => {
    expect(mayRide(make(), SettingsSet.EMPTY)).toBe(false);
  });

  it('rejects a read whose client has a statement timeout', () => {
    const settings = SettingsSet.of(new Map([['statement_timeout', '1s']]));
    expect(mayRide(known(unitOf(...extended('select 1 from timed'))), settings)).toBe(false);
  });
});

const description = (result: string, ...types: readonly number[]): Description => {
  const parameters = Buffer.alloc(2 + 4 * types.length);
  parameters.writeInt16BE(types.length);
  types.forEach((oid, i) => parameters.writeInt32BE(oid, 2 + 4 * i));
  return { parameters, result };
};
const sent = (atMs = 0, readScope = '') => ({ readScope, definitions: texts.definitions, atMs });

describe('QueryTextCache', () => {
  it('returns one entry for identical bytes', () => {
    const a = text('select 1 as same');
    expect(text('select 1 as same')).toBe(a);
    expect(text('select 2 as same')).not.toBe(a);
  });

  it('shares a statement between equal descriptions in the same scope', () => {
    const a = text('select $1 as alike');
    const first = texts.read(a, description('x', 25), '', sent());
    expect(texts.read(a, description('x', 25), '', sent(1))).toBe(first);
    for (const other of [
      texts.read(a, description('y', 25), '', sent()),
      texts.read(a, description('x', 23), '', sent()),
      texts.read(a, description('x', 25), 'other', sent()),
      texts.read(a, description('x', 25), '', null),
    ])
      expect(other.serverName).not.toBe(first.serverName);
    expect(texts.read(a, description('x', 25), '', sent(2))).toBe(first);
  });

  it('prepares a statement again with its original parameter types', () => {
    const statement = texts.read(text('select $1 as typed'), description('x', 23), '', sent());
    expect(frontend.readParse(statement.parse)).toEqual({ name: statement.serverName, text: 'select $1 as typed', parameterTypes: [23] });
  });

  it('reuses a recent parse result until it expires or the schema changes', () => {
    const a = text('select 1 as read');
    expect(texts.asReadNow(a, '', 0)).toBe(null);
    const statement = texts.read(a, description('x'), '', sent(1000));
    expect([texts.asReadNow(a, '', 1000 + READ_FOR_MS - 1), texts.asReadNow(a, 'another tenant', 1000)]).toEqual([statement, null]);
    expect(texts.asReadNow(a, '', 1000 + READ_FOR_MS)).toBe(null);
    const before = sent(2000);
    texts.definitionChanged();
    expect(texts.asReadNow(a, '', 1000)).toBe(null);
    // The Parse was sent before the change and completed after it.
    texts.read(a, description('x'), '', before);
    expect(texts.asReadNow(a, '', 2000)).toBe(null);
  });

  it('limits the number of statements per text', () => {
    const a = text('select 1 as shifting');
    for (let i = 0; i < 100; i++) texts.read(a, description(String(i)), '', sent(0, `tenant ${i}`));
    expect(a.statements.length).toBeLessThan(10);
    expect(a.readings.size).toBeLessThan(70);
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
    expect(text('select 29999 as filler').uses).toBe(2);
    expect(text('select 0 as filler').uses).toBe(1);
  });

  it('limits the total size of long texts', () => {
    for (let i = 0; i < 2000; i++) text(`select ${String(i).padStart(15_000)} as long`);
    expect(text(`select ${String(1999).padStart(15_000)} as long`).uses).toBe(2);
    expect(text(`select ${String(0).padStart(15_000)} as long`).uses).toBe(1);
  });
});

describe('BackendStatementCache', () => {
  const statement = (sql: string) => texts.likely(text(sql), '', '');

  it('counts an unconfirmed Parse only within its own group', () => {
    const on = new PreparedOnServer();
    const settled = on.add(statement('select 1'));
    expect(on.has(statement('select 1'))).toBe(true);
    on.groupEnds();
    expect(on.has(statement('select 1'))).toBe(false);
    settled('there');
    expect(on.has(statement('select 1'))).toBe(true);
  });

  it('a failure of an older attempt does not undo a newer one', () => {
    const on = new PreparedOnServer();
    const first = on.add(statement('select 1'));
    on.groupEnds();
    const second = on.add(statement('select 1'));
    first('absent');
    second('there');
    expect(on.has(statement('select 1'))).toBe(true);
  });

  it('closes a statement whose description turned out different', () => {
    const on = new PreparedOnServer();
    on.add(statement('select 1'))('another');
    expect(on.has(statement('select 1'))).toBe(false);
    expect(on.takeClosable(10)).toEqual([statement('select 1')]);
  });

  it('an unnamed statement that was skipped leaves another in its place', () => {
    const on = new PreparedOnServer();
    const mine = { clientName: '' } as PreparedStatement;
    const settled = on.setUnnamed(mine);
    expect(on.hasUnnamed(mine)).toBe(true);
    on.groupEnds();
    expect(on.hasUnnamed(mine)).toBe(false);
    settled(false);
    on.setUnnamed(mine)(true);
    on.groupEnds();
    expect(on.hasUnnamed(mine)).toBe(true);
    on.dropUnnamed();
    expect(on.hasUnnamed(mine)).toBe(false);
  });

  it('evicts the least recently used statements over the limit', () => {
    const on = new PreparedOnServer();
    for (let i = 0; i < 12; i++) on.add(statement(`select ${i}`))('there');
    on.has(statement('select 0'));
    const closed = on.takeClosable(10).map(s => s.text.tail.toString('latin1', 0, s.text.textBytes - 1));
    expect(closed).toEqual(['select 1', 'select 2', 'select 3']);
    expect(on.takeClosable(10)).toEqual([]);
    expect(on.has(statement('select 1'))).toBe(false);
  });
});
