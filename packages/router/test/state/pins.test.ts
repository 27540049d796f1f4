import { describe, expect, it } from 'vitest';
import { BackendPins } from '../../src/state/pins.ts';
import { requestFromSql } from '../requests.ts';

describe('BackendPins', () => {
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
    expect(pinsAfter('select pg_advisory_lock(1)').takeLostPins()).toEqual(['advisory locks']);
    expect(pinsAfter('select pg_advisory_xact_lock(1)').takeLostPins()).toEqual([]);
    expect(pinsAfter('select pg_advisory_lock(1)', 'select pg_advisory_unlock_all()').takeLostPins()).toEqual([]);
    expect(pinsAfter('prepare x as select 1', 'deallocate all').takeLostPins()).toEqual([]);
    expect(pinsAfter('declare c cursor with hold for select 1').takeLostPins()).toEqual(['cursors with hold']);
  });

  it('an audit overrides the pins that it can detect', () => {
    const pins = pinsAfter('create temp table t (i int)', 'select pg_advisory_lock(1)', "load 'x'", 'listen a');
    expect([pins.isPinned, pins.needsAudit]).toEqual([true, true]);
    pins.applyAudit({ pins: ['advisory locks'], channels: ['b'] });
    expect([pins.isPinned, pins.needsAudit, [...pins.channels]]).toEqual([true, false, ['b']]);
    expect(pins.takeLostPins()).toEqual(['loaded libraries', 'advisory locks']);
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
