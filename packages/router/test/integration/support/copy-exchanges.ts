// Protocol exchanges that pipeline other messages with a COPY.

import { frontend } from '@understudy/wire';
import { encodeCopyFail } from '../../../../../test/support/wire-messages.ts';
import { COPY_DONE, copyData, type Exchanges, step } from './exchanges.ts';

const { encodeBind, encodeExecute, FLUSH, encodeParse, encodeQuery, SYNC } = frontend;
const extendedQuery = (text: string): Buffer[] => [encodeParse('', text), encodeBind('', ''), encodeExecute(), SYNC];
const COUNT = 'select count(*) from c';
const CREATE_TABLE = step(1, encodeQuery('create temp table c (i int)'));
const SIMPLE = [CREATE_TABLE, step('G', encodeQuery('copy c from stdin'))];
const STATEMENT = [encodeParse('', 'copy c from stdin'), encodeBind('', ''), encodeExecute()];
const EXTENDED = [CREATE_TABLE, step('G', ...STATEMENT, SYNC)];
const [ONE, BAD] = [copyData('1\n'), copyData('no number\n')];
/** A read that would go to a replica if it were sent alone. */
const READ = 'select count(*) from pg_proc where oid < 100';
/** Two more queries, which show that no stray response is left to be mistaken for a later one. */
const CHECK_IN_SYNC = [step(1, encodeQuery('select 3')), step(1, ...extendedQuery('select 4'))];

/**
 * Messages sent right after the end of a COPY, or between its data messages, before the COPY's response has arrived.
 */
export const COPY_EXCHANGES: Exchanges = {
  'after a COPY: a group': [...SIMPLE, step(2, ONE, COPY_DONE, ...extendedQuery(COUNT)), ...CHECK_IN_SYNC],
  'after a COPY: a Sync, then a query': [
    ...SIMPLE,
    step(3, ONE, COPY_DONE, SYNC, encodeQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
  'after a COPY that the client aborts': [
    ...SIMPLE,
    step(2, ONE, encodeCopyFail('enough'), ...extendedQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
  'after a COPY of bad data': [...SIMPLE, step(2, BAD, COPY_DONE, ...extendedQuery(COUNT)), ...CHECK_IN_SYNC],
  'after a COPY in a transaction': [
    step(1, encodeQuery('begin')),
    ...SIMPLE,
    step(2, ONE, COPY_DONE, ...extendedQuery(COUNT)),
    step(1, encodeQuery('commit')),
  ],
  'after a COPY whose data was pipelined': [
    CREATE_TABLE,
    step(3, encodeQuery('copy c from stdin'), ONE, COPY_DONE, SYNC, ...extendedQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
  'after the first of two COPYs in one text': [
    CREATE_TABLE,
    step('G', encodeQuery('copy c from stdin; copy c from stdin')),
    step('G', ONE, COPY_DONE),
    step(2, ONE, COPY_DONE, encodeQuery(COUNT)),
  ],
  'after an extended COPY: a group': [
    ...EXTENDED,
    step(2, ONE, COPY_DONE, SYNC, ...extendedQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
  'after an extended COPY: a group whose Sync is the only one': [
    ...EXTENDED,
    step(1, ONE, COPY_DONE, ...extendedQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
  'after an extended COPY: a read whose Sync is the only one': [
    ...EXTENDED,
    step(1, ONE, COPY_DONE, ...extendedQuery(READ)),
    ...CHECK_IN_SYNC,
  ],
  'a read among the data of a COPY': [...SIMPLE, step(2, ONE, ...extendedQuery(READ)), ...CHECK_IN_SYNC],
  'an extended COPY, fully pipelined': [
    CREATE_TABLE,
    step(2, ...STATEMENT, ONE, COPY_DONE, SYNC, ...extendedQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
  'an extended COPY, fully pipelined with Syncs among the data': [
    CREATE_TABLE,
    step(2, ...STATEMENT, SYNC, ONE, SYNC, ONE, COPY_DONE, SYNC, ...extendedQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
  'an extended COPY started with Flush': [
    CREATE_TABLE,
    step('G', ...STATEMENT, FLUSH),
    step(1, ONE, COPY_DONE, SYNC),
    ...CHECK_IN_SYNC,
  ],
  'a statement among the data of a COPY': [
    ...SIMPLE,
    step(1, ONE, encodeQuery('select 1')),
    step(1, encodeQuery(COUNT)),
    ...CHECK_IN_SYNC,
  ],
};
