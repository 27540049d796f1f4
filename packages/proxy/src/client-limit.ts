// Enforces `proxy.maxClients` on one worker, and records which clients fill the router.

import { decideAdmission, groupClients } from '@understudy/core/routing';
import type { AuthenticatedClient } from './auth/client-acceptor.ts';
import type { ClientRegistry } from './client-registry.ts';
import type { ProxyOptions } from './options.ts';
import type { ProxyStats } from './proxy-stats.ts';
import type { WorkerContext } from './workers/worker-context.ts';

/** The router counts as full for this much longer, so that the alarm does not flap while clients come and go. */
const FULL_HOLD_MS = 10_000;
const GROUPING_INTERVAL_MS = 1000;

/** All times are those of `performance.now()`. */
export class ClientLimit {
  readonly #options: Pick<ProxyOptions, 'maxClients'>;
  readonly #clients: ClientRegistry;
  readonly #worker: WorkerContext;
  /** The sockets of the clients that have a rescue slot, which `decideAdmission` explains. */
  #rescued = new WeakSet<object>();
  #full: ProxyStats['full'];
  #fullAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: Pick<ProxyOptions, 'maxClients'>, clients: ClientRegistry, worker: WorkerContext) {
    this.#options = options;
    this.#clients = clients;
    this.#worker = worker;
  }

  /** Returns true if the client may stay. The caller must then register it synchronously. */
  admit({ socket, identity, login, parameters }: AuthenticatedClient, nowMs: number): boolean {
    const [clients, { maxClients }] = [this.#clients.totalAcrossWorkers, this.#options];
    if (clients < maxClients) return true;
    const application = parameters.get('application_name') ?? '';
    const facts = { clients, maxClients, reservedSlots: login.reservedSlots, application, siblings: 0, rescued: 0 };
    for (const other of facts.reservedSlots > 0 ? this.#clients.all() : []) {
      if (other.user === identity.user && other.applicationName === application) facts.siblings += 1;
      if (this.#rescued.has(other.socket)) facts.rescued += 1;
    }
    const decision = decideAdmission(facts);
    if (decision === 'rescue') this.#rescued.add(socket);
    this.#announceFull(nowMs);
    return decision !== 'refuse';
  }

  /** Records this worker's largest groups of clients, because some worker has found the router full. */
  recordFull(nowMs: number): void {
    const origins = Array.from(this.#clients.all(), ({ user, applicationName, clientAddress, session }) => ({
      role: user,
      application: session?.applicationName ?? applicationName,
      host: clientAddress.slice(0, clientAddress.lastIndexOf(':')),
    }));
    this.#full = { maxClients: this.#options.maxClients, groups: groupClients(origins) };
    this.#fullAtMs = nowMs;
  }

  /** Returns `ProxyStats.full`. Call this regularly: it also frees the rescue slots once all clients fit the limit. */
  report(nowMs: number): ProxyStats['full'] {
    if (this.#clients.totalAcrossWorkers >= this.#options.maxClients) this.#announceFull(nowMs);
    else this.#rescued = new WeakSet();
    return nowMs - this.#fullAtMs < FULL_HOLD_MS ? this.#full : undefined;
  }

  #announceFull(nowMs: number): void {
    if (nowMs - this.#fullAtMs < GROUPING_INTERVAL_MS) return;
    this.#worker.broadcast({ kind: 'full' });
    this.recordFull(nowMs);
  }
}
