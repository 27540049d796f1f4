// Serves `SET understudy.explain`, with which `understudy explain` asks a running router for a statement's route.

import { describeRouteReason, getRouteAdvice } from '@understudy/core/routing';
import {
  type ExplainRequest,
  explainRoute,
  type LocalStatementResult,
  RouterFailure,
  resolveLoginSettings,
  type SessionContext,
} from '@understudy/router';
import { ROUTING_SETTING_NAMES } from '@understudy/sql';
import type { ScramVerifierStore } from '../auth/verifier-store.ts';
import type { ProxyOptions } from '../options.ts';

const COLUMNS = ['scope', 'destination', 'servers', 'reason', 'description', 'advice', 'unknown_functions'];

const failure = (code: string, message: string): RouterFailure =>
  new RouterFailure({ severity: 'ERROR', code, message });

/**
 * Returns two rows: the route in a new session of the role, by itself and after BEGIN. Fails with 42501 unless the
 * viewer has the privileges of that role or of pg_read_all_stats, because the reasons name objects in the role's
 * schemas, and with 42704 if the role cannot log in.
 */
export async function explainForRole(
  context: SessionContext,
  options: ProxyOptions,
  verifiers: ScramVerifierStore,
  { sql, role, viewerRole, login: { database, identity } }: ExplainRequest,
): Promise<LocalStatementResult | RouterFailure> {
  if (role !== identity.user) {
    const viewerRoles = await verifiers.lookupInheritedRoles(viewerRole);
    if (!viewerRoles.includes(role) && !viewerRoles.includes('pg_read_all_stats'))
      return failure('42501', `permission denied to explain the statements of role "${role}"`);
  }
  const { secret, login } = await verifiers.lookup(role, database);
  if (secret.kind === 'mock') return failure('42704', `role "${role}" cannot log in through the router`);
  const resolved = resolveLoginSettings(
    new Map(Object.entries({ user: role, database })),
    options,
    login.routerSettings,
  );
  if (!resolved.ok) return failure('22023', resolved.message);
  // A real session reads these defaults from its pool's first connection.
  const stored = new Map<string, string | null>();
  for (const name of ROUTING_SETTING_NAMES) stored.set(name, await verifiers.lookupStoredSetting(role, database, name));
  const session = {
    caches: context.databases.get(database, role),
    user: role,
    routerSettings: login.hasLoginTrigger
      ? { ...resolved.routerSettings, route: 'primary' as const }
      : resolved.routerSettings,
    defaults: {
      getValue: (name: string) =>
        stored.get(name)?.toLowerCase() ?? context.positions.configuredSettings.values[name] ?? null,
    },
  };
  const rows = [];
  for (const scope of ['autocommit', 'transaction'] as const) {
    const { destination, servers, reason, parsed } = await explainRoute(context, session, sql, scope);
    rows.push([
      scope,
      destination,
      servers.toSorted().join(','),
      reason.code,
      describeRouteReason(reason),
      parsed.statements.every(({ kind }) => kind === 'read') ? getRouteAdvice(reason.code) : '',
      JSON.stringify(parsed.unknownFunctions.map(({ schema, name }) => (schema === null ? name : `${schema}.${name}`))),
    ]);
  }
  return { columns: COLUMNS, rows, tag: 'SHOW' };
}
