// Implements `Pool.explain`: computes the route of a statement without running it.

import { performance } from 'node:perf_hooks';
import { describeRoute, getStandbySource, newSessionCausality, type RouteDecision } from '@understudy/core/routing';
import {
  addStatementText,
  createRequest,
  decideRoute,
  describeDemand,
  SessionSettings,
  SessionState,
  SettingsSet,
  toConsistencyLevel,
} from '@understudy/router';
import type { Explanation } from '../route.ts';
import type { SharedRouter } from './shared-router.ts';

/** Returns where `text` would be routed now, and why, for a new session with default settings. */
export async function explainRoute(shared: SharedRouter, text: string): Promise<Explanation> {
  const { databases, freshness, watch } = (await shared.start()).context;
  const { topology } = watch;
  const { consistency, maxLagMs } = shared.config;
  const { database, identity } = shared.user;
  const request = createRequest('query', 0);
  addStatementText(request, databases.get(database, identity).classifier.classifyText(text), true);
  const session = new SessionState(
    { route: 'auto', consistency, continuity: 'on', maxLagMs },
    new SessionSettings(SettingsSet.EMPTY, identity.user),
  );
  const cluster = getStandbySource(topology) === null ? 'takes-writes' : 'standby';
  const route = decideRoute(request, session, { hasInFlight: false, status: 'I', transactionOn: null, cluster });
  const statement = describeDemand(request);
  if (route.kind !== 'read') {
    if (topology.primary.kind !== 'open')
      return { role: 'wait', server: null, statement, because: describeRoute('primary-absent') };
    return { role: 'primary', server: topology.primary.server.id, statement, because: describeRoute('write') };
  }
  const level = route.level ?? toConsistencyLevel(request.texts[0]?.parsed.hints.consistency ?? consistency, maxLagMs);
  const [barrier, causality, beganAtMs] = [freshness.createBarrier(), newSessionCausality(), performance.now()];
  const choose = (): RouteDecision =>
    freshness.choose(
      { preference: 'auto', level, batchReplicaId: null, waitedMs: performance.now() - beganAtMs },
      barrier,
      causality,
    );
  let choice = choose();
  while (choice.kind === 'wait-probe' || choice.kind === 'wait-replay') {
    await freshness.waitToRetry(choice);
    choice = choose();
  }
  const because = describeRoute(choice.reason);
  if (choice.kind === 'replica') return { role: 'replica', server: choice.replica.server.id, statement, because };
  if (choice.kind === 'primary') return { role: 'primary', server: choice.server.id, statement, because };
  return { role: 'wait', server: null, statement, because };
}
