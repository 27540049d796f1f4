import { describe, expect, it } from 'vitest';
import type { BackendConnection } from '../../src/backend/connection.ts';
import { SettingValueMap } from '../../src/backend/settings-set.ts';
import { applyDeferredTransactionControl } from '../../src/state/deferred-control.ts';
import { type RouterSettings } from '../../src/state/router-settings.ts';
import { SessionSettings } from '../../src/state/session-settings.ts';
import { SessionState } from '../../src/state/session-state.ts';
import { requestFromSql } from '../requests.ts';

const ROUTER_SETTINGS: RouterSettings = { route: 'auto', consistency: 'strong', continuity: 'on', maxLagMs: 1000 };

describe('SessionState', () => {
  it('responds after a lost transaction as PostgreSQL does in a failed one', () => {
    const state = new SessionState(ROUTER_SETTINGS, new SessionSettings(SettingValueMap.EMPTY, 'ann'));
    const respond = (text: string): string => {
      const { failure, status } = state.respondAfterLoss(requestFromSql(text));
      return `${failure === null ? 'done' : failure.fields.code} ${status}`;
    };
    const lose = (): void => {
      applyDeferredTransactionControl(state, requestFromSql('begin'));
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
});
