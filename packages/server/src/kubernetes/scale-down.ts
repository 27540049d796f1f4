// Removes the members whose pods `kubectl scale` or an autoscaler has taken away. A stopping member removes itself, and
// the primary removes those that could not. While the Kubernetes API fails, nobody is removed.

import type { ClusterState, MemberId } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import type { ClusterFacade } from '../api/facade.ts';
import { callKubernetes } from './api.ts';
import { findRemovalBlocker, isSurplus, listSuccessors, type Sizes, withMemberScaledAway } from './scale-plan.ts';

const POLL_MS = 5000;
const REMOVAL_TIMEOUT_MS = 15_000;

interface Cluster extends ClusterFacade {
  updateState(update: (state: ClusterState) => ClusterState, reason: string): Promise<void>;
}

export class ScaleDown {
  readonly #self: MemberId;
  readonly #statefulSets: Readonly<Record<string, string>>;
  readonly #cluster: Cluster;
  readonly #warn: (message: string) => void;
  readonly #lastWarnings = new Map<string, string>();

  /** `statefulSets` has the name of the StatefulSet for each prefix of the members' names. */
  constructor(
    self: MemberId,
    statefulSets: Readonly<Record<string, string>>,
    cluster: Cluster,
    warn: (message: string) => void,
  ) {
    this.#self = self;
    this.#statefulSets = statefulSets;
    this.#cluster = cluster;
    this.#warn = warn;
  }

  /** While this member is the primary, removes the surplus members that no longer report. Never rejects. */
  async run(signal: AbortSignal): Promise<void> {
    for (; !signal.aborted; await sleep(POLL_MS, signal)) {
      const { primary, members } = this.#cluster.status();
      if (primary !== this.#self) continue;
      for (const { id, state } of members) if (state === 'unreachable') await this.removeIfSurplus(id);
    }
  }

  async listSuccessors(): Promise<readonly MemberId[]> {
    const sizes = await this.#readSizes();
    return listSuccessors(this.#cluster.state(), this.#cluster.status().members, sizes);
  }

  /** Never rejects. */
  async removeIfSurplus(id: MemberId): Promise<void> {
    const sizes = await this.#readSizes();
    if (!isSurplus(id, sizes)) return;
    const problem =
      findRemovalBlocker(id, this.#cluster.state(), this.#cluster.status().members, sizes) ??
      (await this.#cluster.perform({ kind: 'remove-replica', id }, REMOVAL_TIMEOUT_MS).then(
        () => null,
        (error: Error) => error.message,
      ));
    if (problem === null) return;
    this.#warnOnce(id, `${id} is no longer in its StatefulSet, but stays a member: ${problem}`);
    // After a failure of the store, the primary's next round repeats this.
    await this.#cluster
      .updateState(state => withMemberScaledAway(state, id, sizes), `${id} is no longer in its StatefulSet.`)
      .catch(() => undefined);
  }

  async #readSizes(): Promise<Sizes> {
    const sizes = new Map<string, number>();
    try {
      for (const [prefix, name] of Object.entries(this.#statefulSets)) {
        const scale = await callKubernetes<{ spec: { replicas?: number } }>('GET', `statefulsets/${name}/scale`);
        if (scale !== null) sizes.set(prefix, scale.spec.replicas ?? 0);
      }
    } catch (error) {
      this.#warnOnce('the API', (error as Error).message);
    }
    return sizes;
  }

  #warnOnce(subject: string, message: string): void {
    if (this.#lastWarnings.get(subject) !== message) this.#warn(message);
    this.#lastWarnings.set(subject, message);
  }
}
