// Lets a member notice the parts of a cluster that no agent watches: a proxy that is gone, and an etcd node that is
// down.

import { isDeepStrictEqual } from 'node:util';
import { updateProxyRoster } from '@understudy/core/cluster';
import { monotonicMs, sleep } from '@understudy/os';
import type { EtcdStore } from '@understudy/store/etcd';
import type { ClusterParts } from '../status/status-inputs.ts';
import type { RouterRegistry } from './router-registry.ts';

const ROSTER_INTERVAL_MS = 1000;
const ETCD_INTERVAL_MS = 3000;
/** A proxy that has been missing for this long counts as retired. */
const RETIRED_AFTER_MS = 3_600_000;

export class PartsMonitor {
  readonly #store: EtcdStore;
  readonly #routers: RouterRegistry;
  readonly #expectsProxy: boolean | null;
  #missingSinceMs: ReadonlyMap<string, number> = new Map();
  #lastEtcdFailures: ReadonlyMap<string, string> = new Map();
  #failedEtcdNodes: ClusterParts['failedEtcdNodes'] = [];

  /** If `expectsProxy` is null, the cluster needs a proxy once it has had one. */
  constructor(store: EtcdStore, routers: RouterRegistry, expectsProxy: boolean | null) {
    this.#store = store;
    this.#routers = routers;
    this.#expectsProxy = expectsProxy;
  }

  get parts(): ClusterParts {
    const { proxies } = this.#store.current.state;
    const { running, statuses, etcdExposures } = this.#routers;
    return {
      routers: statuses,
      etcdExposures,
      lacksProxy: running.length === 0 && (this.#expectsProxy ?? proxies !== undefined),
      missingProxies: this.#getNextRoster([]).filter(name => !running.includes(name)),
      failedEtcdNodes: this.#failedEtcdNodes,
    };
  }

  /** Runs until `signal` is aborted. Errors are ignored, because an unreachable store has an alarm of its own. */
  start(signal: AbortSignal, warn: (message: string) => void): void {
    const repeat = async (step: () => Promise<void>, intervalMs: number): Promise<void> => {
      for (; !signal.aborted; await sleep(intervalMs, signal)) await step().catch(() => undefined);
    };
    void repeat(() => this.#updateRoster(warn), ROSTER_INTERVAL_MS);
    void repeat(() => this.#checkEtcd(), ETCD_INTERVAL_MS);
  }

  #getNextRoster(expired: readonly string[]): readonly string[] {
    const routers = this.#routers;
    return updateProxyRoster(this.#store.current.state.proxies ?? [], {
      running: routers.running,
      retired: [...routers.stopped, ...expired],
      hasRunBeside: (listed, added) => routers.hasRunBeside(listed, added),
    });
  }

  async #updateRoster(warn: (message: string) => void): Promise<void> {
    const { revision, state } = this.#store.current;
    const nowMs = monotonicMs();
    const since = this.parts.missingProxies.map(name => [name, this.#missingSinceMs.get(name) ?? nowMs] as const);
    this.#missingSinceMs = new Map(since);
    const expired = since.flatMap(([name, atMs]) => (nowMs - atMs > RETIRED_AFTER_MS ? name : []));
    const proxies = this.#getNextRoster(expired);
    if (isDeepStrictEqual(proxies, state.proxies ?? [])) return this.#routers.forgetStopped();
    if ((await this.#store.compareAndSwap(revision, { ...state, proxies })).kind !== 'done') return;
    for (const name of expired) warn(`The proxy ${name} has been missing for an hour, and is no longer expected.`);
  }

  /** A node counts as down after two failed checks, so that an election in etcd raises no alarm. */
  async #checkEtcd(): Promise<void> {
    const failures = await this.#store.checkNodes();
    this.#failedEtcdNodes = [...failures].filter(([name]) => this.#lastEtcdFailures.has(name));
    this.#lastEtcdFailures = failures;
  }
}
