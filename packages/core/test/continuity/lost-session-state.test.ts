import { expect, it } from 'vitest';
import {
  decideOnLostSessionState,
  type LostSessionDecision,
  type LostSessionFacts,
  type LostSessionState,
} from '../../src/continuity/lost-session-state.ts';

const NOTHING_LOST: LostSessionFacts = {
  pins: [],
  wasListening: false,
  usedUnloggedData: 'no',
  ranStatefulCode: 'no',
  unreadSettings: 'none',
  hasCommitInDoubt: false,
};

const close = (...lost: LostSessionState[]): LostSessionDecision => ({ kind: 'close', lost, sqlstate: '57P01' });

it.each<[Partial<LostSessionFacts>, LostSessionDecision]>([
  [{}, { kind: 'continue' }],
  [{ hasCommitInDoubt: true }, { kind: 'continue' }],
  [{ pins: ['advisory locks'] }, close('advisory locks')],
  [{ pins: ['temporary objects'], wasListening: true }, close('temporary objects', 'notifications')],
  [{ wasListening: true }, close('notifications')],
  [{ usedUnloggedData: 'yes' }, close('rows of unlogged tables')],
  [{ ranStatefulCode: 'yes' }, close('state that functions may have left')],
  [{ unreadSettings: 'unrepeatable' }, close('settings of the last transaction')],
  [{ unreadSettings: 'repeatable' }, { kind: 'repeat-settings' }],
  [{ unreadSettings: 'repeatable', wasListening: true }, close('notifications')],
  [{ usedUnloggedData: 'unverified' }, { kind: 'verify' }],
  [{ ranStatefulCode: 'unverified' }, { kind: 'verify' }],
  [{ ranStatefulCode: 'unverified', unreadSettings: 'repeatable' }, { kind: 'verify' }],
  [{ ranStatefulCode: 'unverified', pins: ['advisory locks'] }, close('advisory locks')],
  [
    { hasCommitInDoubt: true, wasListening: true },
    { kind: 'resolve-commit', lost: ['notifications'] },
  ],
  [
    { hasCommitInDoubt: true, pins: ['temporary objects', 'advisory locks'] },
    { kind: 'close', lost: ['temporary objects', 'advisory locks'], sqlstate: '08007' },
  ],
])('%j leads to %j', (facts, decision) => {
  expect(decideOnLostSessionState({ ...NOTHING_LOST, ...facts })).toEqual(decision);
});
