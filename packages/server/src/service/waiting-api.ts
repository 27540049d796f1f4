import { UnderstudyError } from '@understudy/core/cluster';
import { Hono } from 'hono';
import { type ApiServer, errorAnswer, serveApi } from '../api/index.ts';
import { apiTls } from './api-certificate.ts';
import { listenAddress } from './listen-address.ts';
import type { ServiceSettings } from './settings.ts';

export interface WaitingApi {
  /** What it waits for, from now on. */
  tell(why: string): void;
  close(): Promise<void>;
}

/**
 * The API of a member that has not reached the store yet: it lives, and says what it waits for. Whoever restarts what is silent (a liveness probe) would otherwise do so for as long as etcd is away.
 * Throws `port-taken`.
 */
export async function openWaitingApi({ settings, httpTls, machineTls, etcd }: ServiceSettings): Promise<WaitingApi> {
  let why = `no response yet from ${etcd.endpoints.join(', ')}`;
  const app = new Hono();
  app.get('/liveness', c =>
    c.json({ member: null, role: null, state: null, timeline: null, lagBytes: null, message: 'the member is waiting for the store' }),
  );
  app.all('*', c => c.json(errorAnswer(new UnderstudyError('store-unreachable', { why })), 503));
  const tls = httpTls === 'machine' && machineTls ? apiTls(machineTls) : null;
  const api: ApiServer = await serveApi(app, { host: await listenAddress(settings.httpHost), port: settings.httpPort }, tls);
  return {
    tell: message => {
      why = message;
    },
    close: () => api.close(),
  };
}
