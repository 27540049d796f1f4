import { expect, it } from 'vitest';
import {
  decideOnLostSessionState,
  type LostSessionDecision,
  type LostSessionFacts,
  type LostSessionState,
} from '../../src/recovery/lost-session-state.ts';

const NOTHING_LOST: LostSessionFacts = {
  pins: [],
  missedNotifications: 'no',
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
  [{ pins: ['temporary objects'], missedNotifications: 'yes' }, close('temporary objects', 'notifications')],
  [{ missedNotifications: 'yes' }, close('notifications')],
  [{ usedUnloggedData: 'yes' }, close('rows of unlogged tables')],
  [{ ranStatefulCode: 'yes' }, close('state that functions may have left')],
  [{ unreadSettings: 'unrepeatable' }, close('settings of the last transaction')],
  [{ unreadSettings: 'repeatable' }, { kind: 'repeat-settings' }],
  [{ unreadSettings: 'repeatable', missedNotifications: 'yes' }, close('notifications')],
  [{ missedNotifications: 'unverified' }, { kind: 'verify' }],
  [{ missedNotifications: 'unverified', pins: ['advisory locks'] }, close('advisory locks')],
  [{ usedUnloggedData: 'unverified' }, { kind: 'verify' }],
  [{ ranStatefulCode: 'unverified' }, { kind: 'verify' }],
  [{ ranStatefulCode: 'unverified', unreadSettings: 'repeatable' }, { kind: 'verify' }],
  [{ ranStatefulCode: 'unverified', pins: ['advisory locks'] }, close('advisory locks')],
  [
    { hasCommitInDoubt: true, missedNotifications: 'yes' },
    { kind: 'resolve-commit', lost: ['notifications'] },
  ],
  [
    { hasCommitInDoubt: true, pins: ['temporary objects', 'advisory locks'] },
    { kind: 'close', lost: ['temporary objects', 'advisory locks'], sqlstate: '08007' },
  ],
])('%j leads to %j', (facts, decision) => {
  expect(decideOnLostSessionState({ ...NOTHING_LOST, ...facts })).toEqual(decision);
});
