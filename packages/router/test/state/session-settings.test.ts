import { describe, expect, it } from 'vitest';
import { SettingValueMap } from '../../src/backend/settings-set.ts';
import { SessionSettings } from '../../src/state/session-settings.ts';
import { requestFromSql } from '../requests.ts';

const settingsWith = (values: Readonly<Record<string, string>>): SettingValueMap =>
  SettingValueMap.of(new Map(Object.entries(values)));

describe('SessionSettings', () => {
  const touchedBy = (text: string): readonly string[] => {
    const settings = new SessionSettings(settingsWith({ 'app.before': 'x' }), 'ann', () => null);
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
    ['set role ann', ['role', 'role oid']],
    ['set session authorization ann', ['session_authorization', 'role', 'role oid']],
  ])('%s touches %j', (text, names) => {
    expect([...touchedBy(text)].sort()).toEqual([...names].sort());
  });

  it('reports a setting name that cannot be determined', () => {
    const settings = new SessionSettings(SettingValueMap.EMPTY, 'ann', () => null);
    expect(
      requestFromSql("select set_config(name, 'x', false) from t").effects.map(effect => settings.applyEffect(effect)),
    ).toContain(false);
  });

  it("RESET returns to the client's startup value", () => {
    const settings = new SessionSettings(settingsWith({ work_mem: '9MB' }), 'ann', () => null);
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
    const settings = new SessionSettings(settingsWith({ 'app.start': 'x' }), 'ann', () => null);
    settings.applyReadBack(
      [
        { name: 'app.set', value: 'y', isSetInSession: true },
        { name: 'app.emptied', value: '', isSetInSession: true },
      ],
      SettingValueMap.EMPTY,
      new Set(),
    );
    for (const effect of requestFromSql("set app.new = 'z'").effects) settings.applyEffect(effect);
    expect([...settings.customSettingNames].sort()).toEqual(['app.emptied', 'app.new', 'app.set', 'app.start']);
    const values = { 'app.set': 'y', 'app.emptied': '', 'app.new': 'z', 'app.start': '' };
    const after = settings.applyAudit(new Map([['work_mem', '1MB']]), new Map(Object.entries(values)), new Set());
    const own = { 'app.set': 'y', 'app.emptied': '', 'app.new': 'z', work_mem: '1MB' };
    expect(after).toBe(settingsWith(own));
    expect(settings.current).toBe(settingsWith({ ...own, 'app.start': 'x' }));
  });
});
