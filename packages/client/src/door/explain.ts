// Implements `Pool.explain`: computes the route of a statement without running it.

import { performance } from 'node:perf_hooks';
import { type Choice, describeRoute, newSessionCausality, writesElsewhere } from '@understudy/core/routing';
import { SettingsSet } from '@understudy/router/servers/settings-set';
import { reasonOf, routeOf } from '@understudy/router/session/route';
import { levelOf } from '@understudy/router/session/router-state';
import { SessionState } from '@understudy/router/session/session-state';
import { SessionSettings } from '@understudy/router/session/settings';
import { addText, newUnit } from '@understudy/router/units/client-unit';
import type { Explanation } from '../route.ts';
import type { ClientRouter } from './client-router.ts';

/** Returns where `text` would be routed now, and why, for a new session with default settings. */
export async function explain(shared: ClientRouter, text: string): Promise<Explanation> {
  const { databases, freshness, watch } = (await shared.start()).context;
  const { topology } = watch;
  const { consistency, maxLagMs } = shared.config;
  const { database, identity } = shared.user;
  const unit = newUnit('query', 0);
  addText(unit, databases.of(database, identity).classifier.classifyText(text), true);
  const session = new SessionState(
    { route: 'auto', consistency, continuity: 'on', maxLagMs },
    new SessionSettings(SettingsSet.EMPTY, identity.user),
  );
  const cluster = writesElsewhere(topology) === null ? 'takes-writes' : 'standby';
  const route = routeOf(unit, session, { isBusy: false, status: 'I', transactionOn: null, cluster });
  const statement = reasonOf(unit);
  if (route.kind !== 'read') {
    if (topology.primary.kind !== 'open') return { role: 'wait', server: null, statement, because: describeRoute('primary-absent') };
    return { role: 'primary', server: topology.primary.server.id, statement, because: describeRoute('write') };
  }
  const level = route.level ?? levelOf(unit.texts[0]?.unit.hints.consistency ?? consistency, maxLagMs);
  const [need, causality, beganAtMs] = [freshness.needNow(), newSessionCausality(), performance.now()];
  const choose = (): Choice =>
    freshness.choose({ wish: 'auto', level, joins: null, waitedMs: performance.now() - beganAtMs }, need, causality);
  let choice = choose();
  while (choice.kind === 'wait-probe' || choice.kind === 'wait-replay') {
    await freshness.until(choice);
    choice = choose();
  }
  const because = describeRoute(choice.reason);
  if (choice.kind === 'replica') return { role: 'replica', server: choice.replica.server.id, statement, because };
  if (choice.kind === 'primary') return { role: 'primary', server: choice.server.id, statement, because };
  return { role: 'wait', server: null, statement, because };
}
