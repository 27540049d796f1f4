import { expect, test } from 'vitest';
import { SettingValueMap } from '../../src/backend/settings-set.ts';
import { decideRoute } from '../../src/session/route.ts';
import { SessionSettings } from '../../src/state/session-settings.ts';
import { SessionState } from '../../src/state/session-state.ts';
import { requestFromSql } from '../requests.ts';
import { ROUTES } from './routes.ts';

/** Applies the statement's session effects, as if it had run. */
function run(state: SessionState, text: string): void {
  const { statements, effects } = requestFromSql(text);
  for (const statement of statements) {
    if (statement.kind !== 'router' || statement.command.kind !== 'set' || statement.command.setting.name === 'token')
      continue;
    state.routerSettingScopes.set(statement.command.setting, statement.command.scope, 'outside');
  }
  for (const effect of effects) state.pins.applyEffect(effect);
}

test.each(ROUTES)('$what goes to the $to', ({ before, statement, to }) => {
  const state = new SessionState(
    { route: 'auto', consistency: 'strong', continuity: 'on', maxLagMs: 1000 },
    new SessionSettings(SettingValueMap.EMPTY, 'app'),
  );
  for (const text of before) run(state, text);
  const route = decideRoute(requestFromSql(statement), state, {
    hasInFlight: false,
    status: 'I',
    transactionServerRole: null,
    clusterMode: 'read-write',
  });
  expect(route.kind).toBe(to === 'replica' ? 'read' : 'primary');
});
