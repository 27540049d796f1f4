// Registers a member in the cluster state in etcd when its service starts, and applies the settings in its file to the
// state.

import {
  type ClusterState,
  type MemberSpec,
  REPLICAS_MAX,
  type Settings,
  type SourceSpec,
  UnderstudyError,
} from '@understudy/core/cluster';
import { findStateContradiction, mergeIntoRecoveredState, type PersistedMemberState } from '@understudy/core/failover';
import { createMemberSpec } from '../cluster-dir/members.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { EtcdError } from '../store/etcd/gateway.ts';
import type { EtcdStore } from '../store/etcd/store.ts';
import { sleep } from '../waiting.ts';
import { resolveArchiveSpec } from './archive-config.ts';

const RETRY_MS = 200;

/** Builds the member's spec from its configuration file. */
export function buildMemberSpec({
  name,
  settings,
  priority,
  nofailover,
  nosync,
  applyDelayMs,
  follows,
  zone,
  readWeight,
}: ServiceSettings): MemberSpec {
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
export function withMember(state: ClusterState, spec: MemberSpec): ClusterState {
  const existing = state.members[spec.id];
  // Preserve any fields that a newer version of Understudy has stored for this member.
  const next = { ...existing, ...spec, lifecycle: existing?.lifecycle ?? spec.lifecycle };
  if (existing && JSON.stringify(existing) === JSON.stringify(next)) return state;
  if (!existing && Object.keys(state.members).length > REPLICAS_MAX)
    throw new UnderstudyError('too-many-members', { limit: REPLICAS_MAX + 1 });
  return { ...state, members: { ...state.members, [spec.id]: next } };
}

/** Returns the state with a standby cluster's source (the cluster that it replicates from) updated. The state of any other cluster is returned unchanged. */
export function withStandbySource(state: ClusterState, source: SourceSpec | null): ClusterState {
  const { standby } = state;
  if (!standby || source === null || JSON.stringify(standby.source) === JSON.stringify(source)) return state;
  return { ...state, standby: { ...standby, source } };
}

/** Returns the state with the archive location from the settings, or the same object if nothing changes. */
export function withArchive(state: ClusterState, settings: Settings): ClusterState {
  const archive = resolveArchiveSpec(state.archive, settings);
  return archive === undefined || archive.to === state.archive?.to ? state : { ...state, archive };
}

/**
 * Adds or updates this member in the store, retrying while the store is unreachable. Returns the states before and
 * after, or null if nothing changed or the service was stopped. Throws `store-behind` if the store contradicts the
 * member's persisted state.
 */
export async function joinCluster(
  store: EtcdStore,
  config: ServiceSettings,
  source: SourceSpec | null,
  remembered: PersistedMemberState,
  stop: AbortSignal,
): Promise<{ readonly before: ClusterState; readonly after: ClusterState } | null> {
  while (!stop.aborted) {
    try {
      const { revision, state } = await store.read();
      const next = withArchive(
        withStandbySource(withMember(mergeIntoRecoveredState(state, remembered), buildMemberSpec(config)), source),
        config.settings,
      );
      const why = findStateContradiction(next, remembered);
      if (why !== null) throw new UnderstudyError('store-behind', { name: config.name, why });
      if (next === state) return null;
      if ((await store.change(revision, next)).kind === 'done') return { before: state, after: next };
    } catch (error) {
      if (!(error instanceof EtcdError)) throw error;
      await sleep(RETRY_MS, stop);
    }
  }
  return null;
}
