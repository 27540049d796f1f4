// A temporary HTTP API that a member serves until it has reached etcd.

import { UnderstudyError } from '@understudy/core/cluster';
import { Hono } from 'hono';
import { type ApiServer, serveApi, toErrorResponse } from '../api/index.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { loadApiTls } from './api-certificate.ts';
import { resolveListenAddress } from './listen-address.ts';

export interface StartupApi {
  /** Sets the message that tells API clients why the member is still waiting. */
  setReason(waitReason: string): void;
  close(): Promise<void>;
}

/**
 * Starts an API that serves /liveness and answers every other request with 503 and the reason for waiting. Without this
 * API, a liveness probe would keep restarting the member while etcd is down. Throws `port-taken`.
 */
export async function serveStartupApi({ settings, httpTls, machineTls, etcd }: ServiceSettings): Promise<StartupApi> {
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
  app.all('*', c => c.json(toErrorResponse(new UnderstudyError('store-unreachable', { why: waitReason })), 503));
  const tls = httpTls === 'machine' && machineTls ? loadApiTls(machineTls) : null;
  const api: ApiServer = await serveApi(
    app,
    { host: await resolveListenAddress(settings.httpHost), port: settings.httpPort },
    tls,
  );
  return {
    setReason: message => {
      waitReason = message;
    },
    close: () => api.close(),
  };
}
