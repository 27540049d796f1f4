// Generates PL/pgSQL functions with effects that the text of a calling statement does not reveal.

import type { SeededRandom } from '../../../packages/core/test/sim/random.ts';
import type { Feature } from './features.ts';

/** The body of a PL/pgSQL function: what it does with its argument `x`, and the text that it returns. */
interface FunctionBody {
  readonly feature: Feature;
  /**
   * `any`: the function may also be declared STABLE, because it does not matter how often the plan calls it.
   * `volatile`: it must be VOLATILE, because PostgreSQL requires that or because the number of calls matters.
   */
  readonly as: 'any' | 'volatile';
  readonly does: string;
  readonly returns: string;
}

export const FUNCTION_BODIES: readonly FunctionBody[] = [
  {
    feature: 'code-reads-settings',
    as: 'any',
    does: '',
    returns: `coalesce(nullif(current_setting('app¤.who', true), ''), 'nobody')`,
  },
  {
    feature: 'code-reads-settings',
    as: 'any',
    does: '',
    returns: `coalesce((select name from item where id = x), 'none')`,
  },
  {
    feature: 'code-reads-settings',
    as: 'any',
    does: '',
    returns: `current_setting('search_path') || current_setting('TimeZone')`,
  },
  { feature: 'code-reads-settings', as: 'any', does: '', returns: 'current_user::text' },
  { feature: 'code-reads-settings', as: 'any', does: '', returns: `(select count(*)::text from w§a.item)` },
  {
    feature: 'code-keeps-settings',
    as: 'any',
    does: `if coalesce(current_setting('app¤.who', true), '') = '' then perform set_config('app¤.who', x::text, false); end if;`,
    returns: `current_setting('app¤.who')`,
  },
  { feature: 'code-keeps-settings', as: 'any', does: `perform set_config('app¤.who', 'f', false);`, returns: `'kept'` },
  { feature: 'code-keeps-settings', as: 'any', does: `perform set_config('app¤.who', 'l', true);`, returns: `'local'` },
  {
    feature: 'code-keeps-settings',
    as: 'any',
    does: `perform set_config('search_path', 'w§b, public', false);`,
    returns: `'path'`,
  },
  {
    feature: 'code-keeps-settings',
    as: 'any',
    does: `perform set_config('timezone', 'Asia/Tokyo', false);`,
    returns: `'zone'`,
  },
  {
    feature: 'code-keeps-settings',
    as: 'volatile',
    does: `set intervalstyle = 'iso_8601';`,
    returns: `'1 day 2 hours'::interval::text`,
  },
  { feature: 'code-writes', as: 'volatile', does: `insert into w§a.log(what) values ('f' || x);`, returns: `'logged'` },
  { feature: 'code-writes', as: 'volatile', does: 'update w§a.item set n = n + 1 where id = x;', returns: `'counted'` },
  { feature: 'code-writes', as: 'volatile', does: 'delete from w§a.log where i = x;', returns: `'deleted'` },
  { feature: 'code-locks', as: 'any', does: '', returns: 'pg_try_advisory_lock(¤, 1)::text' },
  { feature: 'code-locks', as: 'volatile', does: '', returns: 'pg_advisory_unlock(¤, 1)::text' },
  { feature: 'code-locks', as: 'volatile', does: '', returns: 'pg_try_advisory_xact_lock(¤, 1)::text' },
  {
    feature: 'code-locks',
    as: 'any',
    does: '',
    returns: `(select count(*)::text from pg_locks where locktype = 'advisory' and classid = ¤)`,
  },
  {
    feature: 'code-makes-state',
    as: 'volatile',
    does: 'create temp table if not exists t¤(i int); insert into t¤ values (x);',
    returns: `'temp'`,
  },
  {
    feature: 'code-makes-state',
    as: 'volatile',
    does: `execute 'prepare q' || x || ' as select 1';`,
    returns: `'prepared'`,
  },
  { feature: 'code-makes-state', as: 'volatile', does: `perform pg_notify('c§', x::text);`, returns: `'notified'` },
  { feature: 'code-makes-state', as: 'volatile', does: `execute 'listen c§';`, returns: `'listens'` },
  {
    feature: 'code-makes-state',
    as: 'volatile',
    does: `perform set_config('role', 'twin_ann', false);`,
    returns: 'current_user::text',
  },
  { feature: 'code-makes-state', as: 'volatile', does: `raise notice 'called with %', x;`, returns: `'told'` },
  { feature: 'code-uses-sequences', as: 'volatile', does: '', returns: `nextval('w§a.seq')::text` },
  { feature: 'code-uses-sequences', as: 'any', does: '', returns: '(select last_value::text from w§a.seq)' },
  { feature: 'code-uses-sequences', as: 'any', does: '', returns: `currval('w§a.seq')::text` },
];

/** A generated function with the signature `name(x int) returns text`. */
export interface GeneratedFunction {
  readonly name: string;
  readonly as: FunctionBody['as'];
  readonly sql: string;
}

export function generateFunction(r: SeededRandom, name: string, bodies: readonly FunctionBody[]): GeneratedFunction {
  const { as, does, returns } = r.pick(bodies);
  const volatility = as === 'any' ? r.pick(['stable', 'stable', 'volatile']) : 'volatile';
  const security = r.chance(0.1) ? ' security definer' : '';
  const sql = `create function ${name}(x int) returns text ${volatility}${security} language plpgsql as $$ begin ${does} return ${returns}; end $$`;
  return { name, as, sql };
}
