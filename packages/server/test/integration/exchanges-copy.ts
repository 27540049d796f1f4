// Protocol exchanges that pipeline other messages with a COPY.

import { frontend } from '@understudy/wire';
import { COPY_DONE, copyData, type Exchanges, step } from './exchanges.ts';

const { bind, copyFail, execute, FLUSH, parse, query, SYNC } = frontend;
const group = (text: string): Buffer[] => [parse('', text), bind('', ''), execute(), SYNC];
const COUNT = 'select count(*) from c';
const MADE = step(1, query('create temp table c (i int)'));
const SIMPLE = [MADE, step('G', query('copy c from stdin'))];
const STATEMENT = [parse('', 'copy c from stdin'), bind('', ''), execute()];
const EXTENDED = [MADE, step('G', ...STATEMENT, SYNC)];
const [ONE, BAD] = [copyData('1\n'), copyData('no number\n')];
/** A read that would go to a replica if it were sent alone. */
const READ = 'select count(*) from pg_proc where oid < 100';
/** Two more queries, which show that no stray response is left to be mistaken for a later one. */
const STILL_IN_STEP = [step(1, query('select 3')), step(1, ...group('select 4'))];

/** Messages sent right after the end of a COPY, or between its data messages, before the COPY's response has arrived. */
export const BEHIND_A_COPY: Exchanges = {
  'behind a COPY: a group': [...SIMPLE, step(2, ONE, COPY_DONE, ...group(COUNT)), ...STILL_IN_STEP],
  'behind a COPY: a Sync, then a query': [...SIMPLE, step(3, ONE, COPY_DONE, SYNC, query(COUNT)), ...STILL_IN_STEP],
  'behind a COPY that the client gives up': [...SIMPLE, step(2, ONE, copyFail('enough'), ...group(COUNT)), ...STILL_IN_STEP],
  'behind a COPY of bad data': [...SIMPLE, step(2, BAD, COPY_DONE, ...group(COUNT)), ...STILL_IN_STEP],
  'behind a COPY in a transaction': [
    step(1, query('begin')),
    ...SIMPLE,
    step(2, ONE, COPY_DONE, ...group(COUNT)),
    step(1, query('commit')),
  ],
  'behind a COPY whose data came ahead': [
    MADE,
    step(3, query('copy c from stdin'), ONE, COPY_DONE, SYNC, ...group(COUNT)),
    ...STILL_IN_STEP,
  ],
  'behind the first of two COPYs in one text': [
    MADE,
    step('G', query('copy c from stdin; copy c from stdin')),
    step('G', ONE, COPY_DONE),
    step(2, ONE, COPY_DONE, query(COUNT)),
  ],
  'behind an extended COPY: a group': [...EXTENDED, step(2, ONE, COPY_DONE, SYNC, ...group(COUNT)), ...STILL_IN_STEP],
  'behind an extended COPY: a group whose Sync is the only one': [...EXTENDED, step(1, ONE, COPY_DONE, ...group(COUNT)), ...STILL_IN_STEP],
  'behind an extended COPY: a read whose Sync is the only one': [...EXTENDED, step(1, ONE, COPY_DONE, ...group(READ)), ...STILL_IN_STEP],
  'a read among the data of a COPY': [...SIMPLE, step(2, ONE, ...group(READ)), ...STILL_IN_STEP],
  'an extended COPY, all sent ahead': [MADE, step(2, ...STATEMENT, ONE, COPY_DONE, SYNC, ...group(COUNT)), ...STILL_IN_STEP],
  'an extended COPY, all sent ahead with Syncs among the data': [
    MADE,
    step(2, ...STATEMENT, SYNC, ONE, SYNC, ONE, COPY_DONE, SYNC, ...group(COUNT)),
    ...STILL_IN_STEP,
  ],
  'an extended COPY that was asked for with Flush': [MADE, step('G', ...STATEMENT, FLUSH), step(1, ONE, COPY_DONE, SYNC), ...STILL_IN_STEP],
  'a statement among the data of a COPY': [...SIMPLE, step(1, ONE, query('select 1')), step(1, query(COUNT)), ...STILL_IN_STEP],
};
