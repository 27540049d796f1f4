// A temporary HTTP API that a member serves until it has reached etcd.

import { UnderstudyError } from '@understudy/core/cluster';
import { Hono } from 'hono';
import { HEALTH_CHECKS } from '../api/health.ts';
import { toErrorResponse } from '../api/index.ts';
import { readImportStatus, summarizeImport } from '../cluster-dir/import-status.ts';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { readSecretGenerations, selectActiveSecrets } from '../cluster-dir/secrets.ts';
import { readStateCopy } from '../cluster-dir/state-copy.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { type LocalRole, LocalRoleCheck, localEndpoint } from '../status/local-role-check.ts';
import { unreachableAfterMs } from '../status/status.ts';
import { storeContactTimeoutMs } from '../status/status-inputs.ts';
import { serveServiceApi } from './api-certificate.ts';
import { resolveListenAddress } from './listen-address.ts';

export interface StartupApi {
  /** Sets the message that tells API clients why the member is still waiting. */
  setReason(waitReason: string): void;
  close(): Promise<void>;
}

/** The kinds of health check that each role passes. The other kinds need the cluster's state. */
const PASSED_CHECKS: Readonly<Record<LocalRole, readonly string[]>> = {
  primary: ['primary', 'leader', 'read-only', 'read-only-sync', 'readiness', 'health'],
  replica: ['replica', 'read-only', 'readiness', 'health'],
};

/**
 * Starts an API that serves /liveness, and the health checks of a server that an earlier service has left running. It
 * answers every other request with 503 and the reason for waiting. Without this API, a liveness probe would keep
 * restarting the member while etcd is down. Throws `port-taken`.
 */
export async function serveStartupApi(config: ServiceSettings): Promise<StartupApi> {
  const { name, settings, machineTls, etcd } = config;
  const state = readStateCopy(clusterPaths(settings.data));
  const target = state && {
    endpoint: localEndpoint(settings, selectActiveSecrets(await readSecretGenerations(config.secretsPath), state)),
    mayCommitAlone: Object.keys(state.members).every(id => id === name),
  };
  const roleCheck = new LocalRoleCheck();
  let waitReason = `no response yet from ${etcd.endpoints.join(', ')}`;
  const app = new Hono();
  app.get('/liveness', c =>
    c.json({
      member: null,
      role: null,
      state: null,
      timeline: null,
      lagBytes: null,
      message: 'the member is waiting for etcd',
    }),
  );
  for (const [path, kind] of Object.entries(HEALTH_CHECKS))
    app.on(['GET', 'OPTIONS'], path === 'primary' ? ['/', '/primary'] : [`/${path}`], async (c, next) => {
      const role = (['primary', 'replica'] as const).find(
        role => roleCheck.msSinceProven(role) <= storeContactTimeoutMs(unreachableAfterMs(settings)),
      );
      const mayLag =
        role === 'replica' && kind !== 'health' && (settings.applyDelayMs > 0 || c.req.query('lag') !== undefined);
      if (!role || !PASSED_CHECKS[role].includes(kind) || mayLag || (c.req.query('member') ?? name) !== name)
        return await next();
      const message = `${name} is ${role}, and is waiting for etcd`;
      return c.json({ member: name, role, state: 'running', timeline: null, lagBytes: null, message });
    });
  app.all('*', c => {
    const status = state === null ? readImportStatus(clusterPaths(settings.data)) : null;
    // The request needs no token, and the import's other messages name roles and tables.
    const error =
      status?.pid !== process.pid || status.phase === 'finished'
        ? new UnderstudyError('store-unreachable', { why: waitReason })
        : new UnderstudyError('still-following', {
            path: settings.data,
            progress: `${summarizeImport(status)}${status.obstacle === null ? '' : ', with an obstacle'}`,
          });
    return c.json(toErrorResponse(error), 503);
  });
  const api = await serveServiceApi(app, {
    host: await resolveListenAddress(settings.httpHost),
    port: settings.httpPort,
    getSettings: () => settings,
    machineTls,
    directory: settings.data,
    tokenSource: null,
    // The member's own API reports the same problems.
    warn: () => undefined,
  });
  const closed = new AbortController();
  void roleCheck.run(() => target, closed.signal);
  return {
    setReason: message => {
      waitReason = message;
    },
    close: () => {
      closed.abort();
      return api.close();
    },
  };
}
