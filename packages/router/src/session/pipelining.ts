import type { SessionEffect } from '@understudy/core/sql';
import type { ClientUnit } from '../units/client-unit.ts';
import type { Flight } from './flight.ts';
import { resetsOf } from './resets.ts';
import type { SessionSettings } from './settings.ts';

/** Says when a session's next unit must not be sent ahead of the answers to those under way. */
export class Pipelining {
  /** One of those changes a setting of the session. */
  #sets = false;

  /** To be asked before each unit is sent; `last`: the one before it, if that is still under way. */
  mustWait(unit: ClientUnit, last: Flight | undefined, settings: SessionSettings): boolean {
    this.#sets = last !== undefined && (this.#sets || last.unit.effects.some(setsForSession));
    if (last === undefined) return false;
    // What is run again is answered first. What is sent in pieces cannot be run again with it.
    if (last.again || (!unit.complete && last.from.role === 'replica')) return true;
    // Settings are learned when nothing is under way. Until then they would be lost with the server, and the unit done again without them.
    if (last.after === 'I' && (this.#sets || settings.hasTouched)) return true;
    return resetsOf(last.unit.effects, settings.base).size > 0;
  }
}

function setsForSession(effect: SessionEffect): boolean {
  if (effect.kind === 'set' || effect.kind === 'set-config') return effect.scope !== 'transaction';
  return effect.kind === 'reset' || effect.kind === 'reset-all' || effect.kind === 'set-characteristics' || effect.kind === 'discard';
}
