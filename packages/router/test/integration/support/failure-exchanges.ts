// Protocol exchanges with statements that fail or are rolled back.

import { frontend } from '@understudy/wire';
import { type ExchangeStep, type Exchanges, step } from './exchanges.ts';

const { encodeBind, encodeClose, encodeExecute, encodeParse, encodeQuery, SYNC } = frontend;
const simpleQueries = (...texts: readonly (string | readonly string[])[]): ExchangeStep[] =>
  texts.flat().map(text => step(1, encodeQuery(text)));
const PREPARE_KEPT = step(1, encodeParse('kept', 'select 1'), SYNC);
const EXECUTE_KEPT = step(1, encodeBind('', 'kept'), encodeExecute(), SYNC);

/** A statement that failed or was rolled back must leave no effect on its session. */
export const FAILURE_EXCHANGES: Exchanges = {
  'failed: a Close that is skipped': [
    PREPARE_KEPT,
    step(1, encodeParse('', 'selec'), encodeClose({ kind: 'statement', name: 'kept' }), SYNC),
    EXECUTE_KEPT,
  ],
  'failed: DEALLOCATE and DISCARD': [
    PREPARE_KEPT,
    ...simpleQueries('begin', 'select 1/0', 'deallocate kept', 'deallocate all', 'rollback'),
    EXECUTE_KEPT,
    ...simpleQueries('begin', 'discard all', 'rollback'),
    EXECUTE_KEPT,
    step(1, encodeParse('', 'deallocate all'), encodeBind('', ''), encodeExecute(), SYNC),
    EXECUTE_KEPT,
  ],
  'failed: SET, and one that is undone': simpleQueries(
    ["set work_mem = 'many'", 'show work_mem', "select set_config('work_mem', 'much', false)", 'show work_mem'],
    ["begin; set work_mem = '7MB'; select 1/0", 'rollback', 'show work_mem'],
    [
      'begin',
      "set work_mem = '7MB'",
      'savepoint a',
      "set work_mem = '8MB'",
      'rollback to a',
      'commit',
      'show work_mem',
      'reset work_mem',
    ],
    ['begin', 'set search_path = nowhere', 'select 1/0', 'commit', 'show search_path'],
    ['set role nobody_at_all', 'select current_user::text'],
  ),
  'failed: LISTEN, PREPARE and LOAD': simpleQueries(
    ['begin', 'select 1/0', 'listen x', 'rollback', 'select count(*) from pg_listening_channels()'],
    ['prepare q as select nothing', 'execute q', "load 'nothing'", 'prepare q as select 5; select 1/0', 'execute q'],
  ),
  'DEALLOCATE of a statement whose table is gone': [
    ...simpleQueries('drop table if exists going; create table going (i int)'),
    step(1, encodeParse('kept', 'select * from going'), SYNC),
    ...simpleQueries('drop table going', 'begin', 'deallocate kept', 'commit', 'deallocate kept'),
  ],
};
