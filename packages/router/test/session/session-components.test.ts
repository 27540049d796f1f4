import { backend, FrontendMessageType } from '@understudy/wire';
import fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import type { BackendConnection } from '../../src/backend/connection.ts';
import { Deque } from '../../src/backend/deque.ts';
import {
  type ClientPreparedStatement,
  escapeReservedStatementName,
  restoreClientStatementNamesInError,
} from '../../src/backend/prepared-statements.ts';
import { buildSettingsSql, SettingsSet } from '../../src/backend/settings-set.ts';
import { createRequest } from '../../src/requests/client-request.ts';
import { commandTagResult, encodeLocalResponse } from '../../src/requests/local-response.ts';
import { RequestQueue } from '../../src/requests/request-queue.ts';
import { BackendPins } from '../../src/state/pins.ts';
import {
  applyRouterSetting,
  type RouterSettings,
  showRouterVariable,
  toConsistencyLevel,
} from '../../src/state/router-settings.ts';
import { SessionSettings } from '../../src/state/session-settings.ts';
import { SessionState } from '../../src/state/session-state.ts';
import { parseStartupSettings } from '../../src/state/startup-settings.ts';
import { requestFromSql } from '../requests.ts';

const ROUTER_SETTINGS: RouterSettings = { route: 'auto', consistency: 'strong', continuity: 'on', maxLagMs: 1000 };

describe('Deque', () => {
  it('behaves as an array does', () => {
    const commands = fc.array(
      fc.oneof(
        fc.record({ push: fc.nat() }),
        fc.constant('shift' as const),
        fc.record({ front: fc.array(fc.nat(), { maxLength: 3 }) }),
      ),
      {
        maxLength: 300,
      },
    );
    fc.assert(
      fc.property(commands, list => {
        const deque = new Deque<number>();
        const model: number[] = [];
        for (const command of list) {
          if (command === 'shift') expect(deque.shift()).toBe(model.shift());
          else if ('push' in command) {
            deque.push(command.push);
            model.push(command.push);
          } else {
            deque.unshiftAll(command.front);
            model.unshift(...command.front);
          }
          expect([...deque]).toEqual(model);
          expect([deque.size, deque.peek(), deque.last()]).toEqual([model.length, model[0], model.at(-1)]);
        }
      }),
      { seed: 6 },
    );
  });
});

describe('UnitQueue', () => {
  it('counts each waiting byte once', () => {
    const queue = new RequestQueue();
    const open = { ...createRequest('extended', 0), bytes: 100 };
    queue.enqueue(open);
    open.bytes = 150;
    queue.enqueue(open);
    expect([queue.size, queue.bytes]).toEqual([1, 150]);
    queue.markDispatched(open);
    expect([queue.size, queue.bytes]).toEqual([1, 0]);
    open.complete = true;
    queue.markDispatched(open);
    expect([queue.size, queue.bytes]).toEqual([0, 0]);
    queue.requeue([open]);
    expect([queue.size, queue.bytes, open.sentMessageCount]).toEqual([1, 150, 0]);
  });
});

const settingsWith = (values: Readonly<Record<string, string>>): SettingsSet =>
  SettingsSet.of(new Map(Object.entries(values)));

describe('SessionSettings', () => {
  const touchedBy = (text: string): readonly string[] => {
    const settings = new SessionSettings(settingsWith({ 'app.before': 'x' }), 'ann');
    for (const effect of requestFromSql(text).effects) settings.applyEffect(effect);
    return settings.takeReadBackQuery()?.names ?? [];
  };

  it.each([
    ["set work_mem = '1MB'", ['work_mem']],
    ["set local work_mem = '1MB'", []],
    ['reset work_mem', ['work_mem']],
    ['reset all', ['app.before']],
    ['discard all', ['app.before']],
    ["select set_config('app.x', 'y', false)", ['app.x']],
    ["select set_config('app.x', 'y', true)", []],
    [
      'set session characteristics as transaction read only',
      ['default_transaction_isolation', 'default_transaction_read_only', 'default_transaction_deferrable'],
    ],
    ["set time zone 'UTC'", ['timezone']],
    ['set role ann', ['role']],
    ['set session authorization ann', ['session_authorization', 'role']],
  ])('%s touches %j', (text, names) => {
    expect([...touchedBy(text)].sort()).toEqual([...names].sort());
  });

  it('reports a setting name that cannot be determined', () => {
    const settings = new SessionSettings(SettingsSet.EMPTY, 'ann');
    expect(
      requestFromSql("select set_config(name, 'x', false) from t").effects.map(effect => settings.applyEffect(effect)),
    ).toContain(false);
  });

  it("RESET returns to the client's startup value", () => {
    const settings = new SessionSettings(settingsWith({ work_mem: '9MB' }), 'ann');
    const backend = settingsWith({ work_mem: '1MB', 'app.x': 'y' });
    const after = settings.applyReadBack(
      [
        { name: 'work_mem', value: '4MB', isSetInSession: false },
        { name: 'app.x', value: 'z', isSetInSession: true },
      ],
      backend,
      new Set(),
    );
    expect(settings.current).toBe(settingsWith({ work_mem: '9MB', 'app.x': 'z' }));
    expect(after).toBe(settingsWith({ 'app.x': 'z' }));
  });

  it('an audit keeps custom settings, which the server does not list', () => {
    const settings = new SessionSettings(settingsWith({ 'app.start': 'x' }), 'ann');
    settings.applyReadBack(
      [
        { name: 'app.set', value: 'y', isSetInSession: true },
        { name: 'app.emptied', value: '', isSetInSession: true },
      ],
      SettingsSet.EMPTY,
      new Set(),
    );
    settings.markPossiblyAtServerDefault(['app.start']);
    for (const effect of requestFromSql("set app.new = 'z'").effects) settings.applyEffect(effect);
    expect([...settings.customNames].sort()).toEqual(['app.emptied', 'app.new', 'app.set', 'app.start']);
    const values = { 'app.set': 'y', 'app.emptied': '', 'app.new': 'z', 'app.start': '' };
    const after = settings.applyAudit(new Map([['work_mem', '1MB']]), new Map(Object.entries(values)), new Set());
    const own = { 'app.set': 'y', 'app.emptied': '', 'app.new': 'z', work_mem: '1MB' };
    expect(after).toBe(settingsWith(own));
    expect(settings.current).toBe(settingsWith({ ...own, 'app.start': 'x' }));
  });

  it('builds the smallest SQL patch, with everything quoted', () => {
    const patch = (
      applied: Readonly<Record<string, string>>,
      wanted: Readonly<Record<string, string>>,
    ): string | null => buildSettingsSql(settingsWith(applied), settingsWith(wanted));
    expect(patch({}, {})).toBeNull();
    expect(patch({ a: '1', b: '2' }, { b: '2', a: '1' })).toBeNull();
    expect(patch({ 'a"b': '1' }, { c: "it's \\ é" })).toBe(
      `RESET "a""b"; SELECT pg_catalog.set_config('c', E'it''s \\\\ \\U000000e9', false) IS NULL`,
    );
  });

  it('the role is reset first and set last, because it may lack the privilege for the other settings', () => {
    const patch = buildSettingsSql(
      settingsWith({ role: 'low', a: '1' }),
      settingsWith({ role: 'low', log_statement: 'all' }),
    );
    expect(patch).toBe(
      `RESET "role"; RESET "a"; SELECT pg_catalog.set_config('log_statement', 'all', false) IS NULL, pg_catalog.set_config('role', 'low', false) IS NULL`,
    );
  });

  it('sets with equal content are the same object, and track the settings that affect parsing', () => {
    expect(settingsWith({ a: '1', b: '2' })).toBe(settingsWith({ b: '2', a: '1' }));
    expect(settingsWith({ work_mem: '1MB' }).parseSettingsKey).toBe('');
    expect(settingsWith({ datestyle: 'German' }).parseSettingsKey).not.toBe('');
  });
});

describe('startup settings', () => {
  const parse = (parameters: Readonly<Record<string, string>>): unknown => {
    const { settings, startupOnly } = parseStartupSettings(new Map(Object.entries(parameters)));
    return [Object.fromEntries(settings.values), Object.fromEntries(startupOnly)];
  };

  it('parameters that SET can change are settings, and the rest are fixed', () => {
    expect(
      parse({ user: 'ann', database: 'd', DateStyle: 'ISO', application_name: 'x', 'understudy.route': 'primary' }),
    ).toEqual([{ datestyle: 'ISO', application_name: 'x' }, {}]);
    expect(
      parse({ options: '-c work_mem=9MB --search-path=a\\ b -cunderstudy.route=primary', work_mem: '1MB' }),
    ).toEqual([{ work_mem: '1MB', search_path: 'a b' }, {}]);
    expect(parse({ options: '-c ignore_system_indexes=on' })).toEqual([{}, { ignore_system_indexes: 'on' }]);
    expect(parse({ options: '-e -c work_mem=9MB' })).toEqual([{}, { options: '-e -c work_mem=9MB' }]);
  });
});

describe('Pins', () => {
  const pinsAfter = (...texts: readonly string[]): BackendPins => {
    const pins = new BackendPins();
    for (const text of texts) for (const effect of requestFromSql(text).effects) pins.applyEffect(effect);
    return pins;
  };

  it('temporary objects pin reads until they are discarded', () => {
    expect(pinsAfter('create temp table t (i int)').requiresReadsOnPrimary).toBe(true);
    expect(pinsAfter('create temp table t (i int)', 'discard temp').requiresReadsOnPrimary).toBe(false);
    expect(pinsAfter('create temp table t (i int)', 'discard all').requiresReadsOnPrimary).toBe(false);
  });

  it('locks, cursors and prepared statements are reported as lost with the primary', () => {
    expect(pinsAfter('select pg_advisory_lock(1)').clearAndDescribeLostState()).toBe('advisory locks');
    expect(pinsAfter('select pg_advisory_xact_lock(1)').clearAndDescribeLostState()).toBe('');
    expect(pinsAfter('select pg_advisory_lock(1)', 'select pg_advisory_unlock_all()').clearAndDescribeLostState()).toBe(
      '',
    );
    expect(pinsAfter('prepare x as select 1', 'deallocate all').clearAndDescribeLostState()).toBe('');
    expect(pinsAfter('declare c cursor with hold for select 1').clearAndDescribeLostState()).toBe('cursors with hold');
  });

  it('an audit overrides the pins that it can detect', () => {
    const pins = pinsAfter('create temp table t (i int)', 'select pg_advisory_lock(1)', "load 'x'", 'listen a');
    expect([pins.isPinned, pins.needsAudit]).toEqual([true, true]);
    pins.applyAudit({ pins: ['advisory locks'], channels: ['b'] });
    expect([pins.isPinned, pins.needsAudit, [...pins.channels]]).toEqual([true, false, ['b']]);
    expect(pins.clearAndDescribeLostState()).toBe('loaded libraries, advisory locks');
  });

  it('a statement that may release a pin requires an audit', () => {
    const pins = pinsAfter('select pg_advisory_lock(1)');
    pins.applyAudit({ pins: ['advisory locks'], channels: [] });
    for (const effect of requestFromSql('select pg_advisory_unlock(1)').effects) pins.applyEffect(effect);
    expect(pins.needsAudit).toBe(true);
  });

  it('tracks LISTEN and UNLISTEN', () => {
    expect([...pinsAfter('listen a', 'listen b', 'unlisten a').channels]).toEqual(['b']);
    expect([...pinsAfter('listen a', 'unlisten *').channels]).toEqual([]);
  });
});

describe('SessionState', () => {
  it('responds after a lost transaction as PostgreSQL does in a failed one', () => {
    const state = new SessionState(ROUTER_SETTINGS, new SessionSettings(SettingsSet.EMPTY, 'ann'));
    const respond = (text: string): string => {
      const { failure, status } = state.respondAfterLoss(requestFromSql(text));
      return `${failure === null ? 'done' : failure.fields.code} ${status}`;
    };
    const lose = (): void => {
      state.applyDeferredTransactionControl(requestFromSql('begin'));
      const primary = { role: 'primary' } as BackendConnection;
      if (state.transaction !== null) state.transaction.connection = primary;
      state.recordConnectionLost(primary, false);
    };
    lose();
    expect(['select 1', 'select 2', 'rollback'].map(respond)).toEqual(['57P01 E', '25P02 E', 'done I']);
    expect(state.hasUnresolvedLoss).toBe(false);
    lose();
    expect(['commit'].map(respond)).toEqual(['57P01 I']);
    expect(state.hasUnresolvedLoss).toBe(false);
  });

  it('sends reads to the primary at isolation level serializable', () => {
    const state = new SessionState(ROUTER_SETTINGS, new SessionSettings(SettingsSet.EMPTY, 'ann'));
    const read = requestFromSql('select 1');
    expect(state.findPrimaryReason(read)).toBeNull();
    state.settings.applyReadBack(
      [{ name: 'default_transaction_isolation', value: 'serializable', isSetInSession: true }],
      SettingsSet.EMPTY,
      new Set(),
    );
    expect(state.findPrimaryReason(read)).toContain('serializable');
  });
});

describe('router commands', () => {
  it('settings are applied, reset and shown', () => {
    const next = applyRouterSetting(ROUTER_SETTINGS, { name: 'route', value: 'primary' }, ROUTER_SETTINGS);
    expect(showRouterVariable('route', next, '', null)).toEqual({
      columns: ['understudy.route'],
      rows: [['primary']],
      tag: 'SHOW',
    });
    expect(applyRouterSetting(next, { name: 'route', value: null }, ROUTER_SETTINGS)).toEqual(ROUTER_SETTINGS);
    expect(showRouterVariable('last_route', next, '', { member: 'n2', reason: 'why' }).rows).toEqual([['n2: why']]);
    expect(showRouterVariable('token', next, 'u1:1:1:0/1', null).rows).toEqual([['u1:1:1:0/1']]);
    expect([toConsistencyLevel('bounded', 5), toConsistencyLevel('strong', 5)]).toEqual([
      { kind: 'bounded', maxLagMs: 5 },
      { kind: 'strong' },
    ]);
  });

  it('a local response has every message that PostgreSQL would send', () => {
    const unit = requestFromSql('show understudy.route');
    const types = (parts: readonly Buffer[]): string =>
      parts.map(part => String.fromCharCode(part[0] as number)).join('');
    expect(types(encodeLocalResponse(unit, [{ columns: ['a'], rows: [['1']], tag: 'SHOW' }], 'I'))).toBe('TDCZ');
    expect(types(encodeLocalResponse(unit, [commandTagResult('SET')], 'T'))).toBe('CZ');
    expect(encodeLocalResponse(unit, [commandTagResult('SET')], 'T').at(-1)).toEqual(backend.READY_FOR_QUERY.T);
  });
});

describe('prepared statement names', () => {
  const statement = {
    clientName: 's1',
    backendStatement: { backendStatementName: 'understudy_7' },
    conflictsWith: null,
    deallocates: null,
  } as ClientPreparedStatement;

  it("errors use the client's statement names", () => {
    const fields = {
      severity: 'ERROR',
      code: '26000',
      message: 'prepared statement "understudy_7" does not exist',
    } as const;
    expect(
      restoreClientStatementNamesInError(fields, [{ type: FrontendMessageType.bind, statement }])?.toString('latin1'),
    ).toContain('prepared statement "s1" does not exist');
    expect(
      restoreClientStatementNamesInError({ ...fields, code: '22012' }, [{ type: FrontendMessageType.bind, statement }]),
    ).toBeNull();
  });

  it("a client cannot refer to the router's statement names", () => {
    expect(escapeReservedStatementName('understudy_7')).not.toBe('understudy_7');
    expect(escapeReservedStatementName('mine')).toBe('mine');
  });
});
