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

  it('an audit overrides the pins that it has looked for', () => {
    const pins = pinsAfter('create temp table t (i int)', 'select pg_advisory_lock(1)', "load 'x'", 'listen a');
    expect([pins.needsAudit, pins.unverifiedKinds]).toEqual([true, ['temporary objects', 'advisory locks']]);
    pins.applyAudit({ kinds: ['temporary objects'], pins: [], channels: ['b'] });
    expect([pins.needsAudit, pins.areUnconfirmed, [...pins.channels]]).toEqual([false, true, ['b']]);
    expect(pins.takeLostPins()).toEqual(['advisory locks', 'loaded libraries']);
  });

  it('a pin that may have been released stays until an audit, which can wait', () => {
    const pins = pinsAfter('select pg_advisory_lock(1)', 'select pg_advisory_unlock(1)');
    expect([pins.reasons, pins.needsAudit, pins.areUnconfirmed]).toEqual([['advisory locks'], false, true]);
  });

  it('counted locks need no audit', () => {
    const pins = new BackendPins();
    const states = [1, 0, 1, -1, 0, -1].map(change => {
      pins.count({ pin: 'advisory locks', change });
      return [pins.isPinned, pins.areUnconfirmed];
    });
    expect(states).toEqual([true, true, true, true, true, false].map(isPinned => [isPinned, false]));
  });

  it.each<[string, (pins: BackendPins) => void]>([
    ['a statement that is not counted', pins => pins.applyEffect({ kind: 'advisory-lock', scope: 'session' })],
    ['a function', pins => pins.requireAudit(['advisory locks'])],
  ])('the count is not trusted after %s', (_, takeLock) => {
    const pins = new BackendPins();
    pins.count({ pin: 'advisory locks', change: 1 });
    takeLock(pins);
    pins.applyAudit({ kinds: pins.unverifiedKinds, pins: ['advisory locks'], channels: [] });
    pins.count({ pin: 'advisory locks', change: -1 });
    expect([pins.isPinned, pins.areUnconfirmed]).toEqual([true, true]);
  });

  it('tracks LISTEN and UNLISTEN', () => {
    expect([...pinsAfter('listen a', 'listen b', 'unlisten a').channels]).toEqual(['b']);
    expect([...pinsAfter('listen a', 'unlisten *').channels]).toEqual([]);
  });
});
