// Protocol exchanges for autocommit writes that are sent as a simple Query.

import { frontend } from '@understudy/wire';
import { type Exchanges, step } from './exchanges.ts';

const { encodeBind, encodeExecute, encodeParse, encodeQuery, SYNC } = frontend;

export const AUTOCOMMIT_EXCHANGES: Exchanges = {
  'a write sent as a simple query': [
    step(1, encodeQuery('create temp table w (i int primary key)')),
    step(1, encodeQuery('insert into w values (1)')),
    step(1, encodeQuery('insert into w values (2), (3) returning i, i * 2 as twice;')),
    step(1, encodeQuery('update w set i = i where false returning i')),
    step(1, encodeQuery('with gone as (delete from w where i = 3 returning i) select * from gone')),
    step(1, encodeQuery('select count(*) from w')),
    step(2, encodeQuery('insert into w values (4)'), encodeQuery('insert into w values (5)')),
    step(1, encodeQuery('drop table w')),
  ],
  'a write sent as a simple query that fails': [
    step(1, encodeQuery('create temp table w (i int primary key)')),
    step(1, encodeQuery('insert into w values (1)')),
    step(1, encodeQuery('insert into w values (1)')),
    step(1, encodeQuery('insert into w values (2) returning 1 / (i - 2)')),
    step(1, encodeQuery('insert into w valuesss (1)')),
    step(1, encodeQuery('insert into w values ($1)')),
    step(1, encodeQuery('insert into nothing values (1)')),
    step(2, encodeQuery('insert into w values (1)'), encodeQuery('select count(*) from w')),
    step(1, encodeQuery('drop table w')),
  ],
  'a write sent as a simple query that fails as it commits': [
    step(1, encodeQuery('create temp table w (i int unique deferrable initially deferred)')),
    step(1, encodeQuery('insert into w values (1), (1)')),
    step(1, encodeQuery('insert into w values (1), (1) returning i')),
    step(1, encodeQuery('select count(*) from w')),
    step(1, encodeQuery('drop table w')),
  ],
  'notices from a write sent as a simple query': [
    step(1, encodeQuery('create temp table w (i int)')),
    step(
      1,
      encodeQuery(
        "create function pg_temp.say() returns trigger language plpgsql as $$ begin raise notice '% %', tg_name, new.i; return null; end $$",
      ),
    ),
    step(1, encodeQuery('create trigger at_once after insert on w for each row execute function pg_temp.say()')),
    step(
      1,
      encodeQuery(
        'create constraint trigger at_commit after insert on w deferrable initially deferred for each row execute function pg_temp.say()',
      ),
    ),
    step(1, encodeQuery('insert into w values (1), (2)')),
    step(1, encodeQuery('drop table w')),
  ],
  'a write sent as a simple query that a rule expands into several': [
    step(1, encodeQuery('create temp table w (i int)')),
    step(1, encodeQuery('create rule shown as on insert to w do also select new.i as one, 2 as two')),
    step(1, encodeQuery('insert into w values (1)')),
    step(1, encodeQuery('drop table w')),
  ],
  'a write sent as a simple query drops the unnamed statement': [
    step(1, encodeQuery('create temp table w (i int)')),
    step(1, encodeParse('', 'select 1'), SYNC),
    step(1, encodeQuery('insert into w values (1)')),
    step(1, encodeBind('', ''), encodeExecute(), SYNC),
    step(1, encodeQuery('drop table w')),
  ],
};
