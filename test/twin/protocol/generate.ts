// Generates the message sequences of the protocol fuzzer. The SQL is simple, because the subject is the order of the
// messages. `§` stands for the number of the client, which has a table of its own.

import { SeededRandom } from '../../../packages/core/test/sim/random.ts';
import type { Message } from '../scenario.ts';

export const SETUP: readonly string[] = [
  'create table fixed§ as select generate_series(1, 3) as i',
  'create table own§ (i int check (i > 0) unique deferrable initially deferred)',
  'grant all on fixed§, own§ to public',
];

/** A line of COPY data that the server rejects. */
export const BAD_ROW = 'x\n';

const READS = [
  'select i from fixed§ order by i',
  'select i from fixed§ where i >= $1 order by i',
  'select count(*) from own§',
  "select current_setting('application_name')",
  'copy fixed§ to stdout',
];
/** A second row with the same value fails at the commit. */
const WRITES = ['insert into own§ values (1)', 'insert into own§ values ($1)', 'delete from own§'];
/** These fail in the grammar, in parse analysis, in planning, after the first row, and in a write. */
const FAILURES = [
  'selec',
  'select * from missing',
  'select 1 / 0',
  'select 1 / (2 - i) from fixed§',
  'insert into own§ values (0)',
];
const BEGINS = ['begin', 'begin', 'begin read only', 'begin isolation level repeatable read read only'];
const CONTROL = ['begin', 'begin read only', 'commit', 'commit', 'rollback', 'savepoint s', 'rollback to s'];
const SESSION = ['', "set application_name = 'a'", "set local application_name = 'b'", 'reset all', 'deallocate all'];
const KINDS = [READS, READS, READS, READS, WRITES, WRITES, CONTROL, CONTROL, FAILURES, SESSION];

export const FLUSH: Message = { type: 'H' };
export const WAIT: Message = { type: 'wait' };
const SYNC: Message = { type: 'S' };

/** Returns the sequence of a seed. At a `wait`, the client waits for every answer that a server would have sent. */
export function generateSequence(seed: number): Message[] {
  const r = new SeededRandom(seed, 0);
  const [waitChance, flushChance] = [r.pick([0, 0.5, 1]), r.pick([0, 0.1, 0.4])];
  const sequence: Message[] = [];
  const prepared = new Map<string, string>();
  const portals: string[] = [];
  const pickSql = (): string => r.pick(r.pick(KINDS));
  const newName = (): string => r.pick(['', '', '', 'a', 'b']);
  const usedName = (names: readonly string[]): string =>
    names.length > 0 && r.chance(0.9) ? r.pick(names) : newName();
  const usedStatement = (): string => usedName([...prepared.keys()]);

  function send(message: Message): void {
    sequence.push(message);
    if (!'HSQ'.includes(message.type)) {
      if (r.chance(flushChance)) send(FLUSH);
    } else if (r.chance(waitChance)) sequence.push(WAIT);
  }
  function parse(sql: string): string {
    const name = newName();
    prepared.set(name, sql);
    send({ type: 'P', name, sql });
    if (r.chance(0.3)) send({ type: 'D', of: 'S', name });
    return name;
  }
  function bind(statement: string): string {
    const portal = newName();
    const values = prepared.get(statement)?.includes('$1') ? [r.pick(['1', '2', '3', 'x'])] : [];
    portals.push(portal);
    send({ type: 'B', portal, statement, values, binary: r.chance(0.1) });
    if (r.chance(0.3)) send({ type: 'D', of: 'P', name: portal });
    return portal;
  }
  const execute = (portal: string): void => send({ type: 'E', portal, maxRows: r.pick([0, 0, 0, 1, 2]) });
  const run = (sql: string): void => (r.chance(0.4) ? send({ type: 'Q', sql }) : execute(bind(parse(sql))));
  function copyIn(): void {
    run('copy own§ from stdin');
    // libpq sends a Sync before it knows that the statement is a COPY.
    if (r.chance(0.5)) send(SYNC);
    for (let rows = r.int(0, 2); rows > 0; rows--) send({ type: 'd', text: r.pick(['1\n', '4\n', '5\n6\n', BAD_ROW]) });
    send(r.chance(0.8) ? { type: 'c' } : { type: 'f', text: 'given up' });
  }
  const steps: readonly (() => unknown)[] = [
    ...Array.from({ length: 6 }, () => () => run(pickSql())),
    () => send({ type: 'Q', sql: `${pickSql()}; ${pickSql()}` }),
    () => parse(pickSql()),
    () => bind(usedStatement()),
    () => execute(bind(usedStatement())),
    () => execute(usedName(portals)),
    () => send({ type: r.pick(['D', 'C'] as const), of: 'S', name: usedStatement() }),
    () => send({ type: r.pick(['D', 'C'] as const), of: 'P', name: usedName(portals) }),
    copyIn,
  ];

  for (let i = 0, count = r.int(2, 6); i < count; i++) {
    if (i === 0 && r.chance(0.5)) run(r.pick(BEGINS));
    else r.pick(steps)();
    if (r.chance(0.6)) send(r.pick([SYNC, SYNC, FLUSH]));
  }
  return sequence;
}
