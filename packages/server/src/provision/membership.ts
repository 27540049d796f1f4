// Registers a member in the cluster state in etcd when the member's service starts, and applies the settings from the
// member's configuration file to that state.

import {
  type ClusterState,
  MAX_REPLICAS,
  type MemberSpec,
  requireFeatures,
  type Software,
  type SourceConnectionSpec,
  UnderstudyError,
} from '@understudy/core/cluster';
import {
  findConflictWithPersistedState,
  mergeIntoRecoveredState,
  type PersistedMemberState,
} from '@understudy/core/failover';
import { sleep } from '@understudy/os';
import type { EtcdStore } from '@understudy/store/etcd';
import { EtcdError } from '@understudy/store/etcd';
import { createMemberSpec } from '../cluster-dir/members.ts';
import { listNamedPolicy, mayMoveArchive, type NamedPolicy, withAgreedPolicy } from '../settings/policy.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { configureChartDurability } from '../settings/shared.ts';
import { resolveArchiveSpec } from './archive-config.ts';

const RETRY_MS = 200;

/** Builds the member's spec from its configuration file. */
export function buildMemberSpec({ name, settings, readWeight }: ServiceSettings): MemberSpec {
  const { priority, nofailover, nosync, applyDelayMs, follows, zone } = settings;
  return {
    ...createMemberSpec(name, settings.host, settings.memberPort),
    priority,
    nofailover,
    nosync,
    applyDelayMs,
    follows,
    zone,
    readWeight,
  };
}

/**
 * Returns the state with this member added or updated, or the same object if nothing changes. Throws
 * `too-many-members`.
 */
export function withMemberUpserted(state: ClusterState, spec: MemberSpec): ClusterState {
  const existing = state.members[spec.id];
  // Preserve any fields that a newer version of Understudy has stored for this member.
  const mergedSpec = { ...existing, ...spec, lifecycle: existing?.lifecycle ?? spec.lifecycle };
  if (existing && JSON.stringify(existing) === JSON.stringify(mergedSpec)) return state;
  if (!existing && Object.keys(state.members).length > MAX_REPLICAS)
    throw new UnderstudyError('too-many-members', { limit: MAX_REPLICAS + 1 });
  return { ...state, members: { ...state.members, [spec.id]: mergedSpec } };
}

/**
 * For a standby cluster, returns the state with new connection settings for the source cluster (the cluster that it
 * replicates from). The state of any other cluster is returned unchanged.
 */
export function withSourceConnectionSpec(state: ClusterState, source: SourceConnectionSpec | null): ClusterState {
  const { standby } = state;
  if (!standby || source === null || JSON.stringify(standby.source) === JSON.stringify(source)) return state;
  return { ...state, standby: { ...standby, source } };
}

/**
 * Applies a starting member's policy. On Kubernetes all members have the same settings, so one speaks for all. The
 * files of separate machines may disagree, and an outdated one must not weaken the durability or move the archive.
 */
function withMemberPolicy(
  state: ClusterState,
  config: ServiceSettings,
  others: ReadonlyMap<string, NamedPolicy>,
): ClusterState {
  const { name, statefulSets, settings } = config;
  const own = listNamedPolicy('members', config);
  const members = statefulSets ? { all: own } : { ...Object.fromEntries(others), [name]: own };
  return {
    ...withAgreedPolicy(state, members),
    archive: mayMoveArchive(state, members) ? resolveArchiveSpec(state.archive, settings) : state.archive,
    ...(statefulSets && { durability: configureChartDurability(state, config) }),
  };
}

/**
 * Adds or updates this member in the store, retrying while the store is unreachable. Also stores its policy
 * and, for a standby cluster, the source's connection settings.
 *
 * `persistedState` is the state saved on this member's disk. If the cluster state was recovered from a saved copy,
 * `persistedState` is merged into it (see {@link mergeIntoRecoveredState}).
 *
 * Returns the states before and after, or null if nothing changed or the service was stopped. Throws `store-behind` if
 * the store contradicts `persistedState`, and `feature-unsupported`.
 */
export async function joinCluster(
  store: EtcdStore,
  config: ServiceSettings,
  software: Software,
  source: SourceConnectionSpec | null,
  persistedState: PersistedMemberState,
  others: ReadonlyMap<string, NamedPolicy>,
  signal: AbortSignal,
): Promise<{ readonly before: ClusterState; readonly after: ClusterState } | null> {
  while (!signal.aborted) {
    try {
      const { revision, state } = await store.read();
      requireFeatures(state.requiredFeatures ?? [], [[config.name, software]]);
      const withoutReads = state.rule && state.rule.primary !== config.name ? 'warming' : undefined;
      const spec: MemberSpec = { ...buildMemberSpec(config), software, withoutReads, isScaledAway: undefined };
      const joined = withMemberUpserted(mergeIntoRecoveredState(state, persistedState), spec);
      const nextState = withSourceConnectionSpec(withMemberPolicy(joined, config, others), source);
      const contradiction = findConflictWithPersistedState(nextState, persistedState, revision);
      if (contradiction !== null) throw new UnderstudyError('store-behind', { name: config.name, why: contradiction });
      if (JSON.stringify(nextState) === JSON.stringify(state)) return null;
      if ((await store.compareAndSwap(revision, nextState)).kind === 'done') return { before: state, after: nextState };
    } catch (error) {
      if (!(error instanceof EtcdError)) throw error;
      await sleep(RETRY_MS, signal);
    }
  }
  return null;
}
