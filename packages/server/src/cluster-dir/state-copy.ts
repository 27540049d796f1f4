// Keeps a copy of the cluster state on each member's disk. If etcd loses its data, `understudy machine recover`
// restores the state from that copy. A proxy keeps a copy too, so that it can start while etcd is down.

import { PromisedTermFile } from '@understudy/agent';
import {
  type ClusterState,
  type MemberId,
  type MemberReport,
  parseJsonWithLsns,
  type Store,
  stringifyWithLsns,
  type VersionedState,
} from '@understudy/core/cluster';
import type { PersistedMemberState } from '@understudy/core/failover';
import { buildTopology } from '@understudy/core/routing';
import { parseClusterState, parseMemberReport } from '@understudy/core/schemas';
import { writeFileAtomically } from '@understudy/os';
import { readFileSync } from '@understudy/os/fs';
import { CoalescingWriter, type EtcdStore } from '@understudy/store/etcd';
import type { Logger } from '../log/log.ts';
import { type ClusterPaths, memberDirectory } from './paths.ts';

/**
 * Watches the store, and writes each new cluster state to disk in the background. Returns a function that stops
 * watching.
 */
export function mirrorStateToDisk(paths: ClusterPaths, store: Store, log: Pick<Logger, 'warn'>): () => void {
  const writer = new CoalescingWriter<VersionedState>(({ state, revision }) =>
    writeFileAtomically(null, paths.stateCopy, `${JSON.stringify({ ...state, savedRevision: revision })}\n`),
  );
  return store.watch({
    onState: versioned =>
      void writer
        .put(versioned)
        .catch((error: Error) => log.warn(`The copy of the cluster's state is not up to date: ${error.message}`)),
    onReport: () => undefined,
  });
}

/**
 * Reads two things from the member's disk: its copy of the cluster state, and `promisedTerm`, the highest election term
 * in which the member has voted. An unreadable state copy is returned as null, because the other members have copies
 * too. Throws `state-corrupt` if the file that holds `promisedTerm` is unreadable.
 */
export function readPersistedMemberState(paths: ClusterPaths, id: MemberId): PersistedMemberState {
  return { ...readVersionedCopy(paths), promisedTerm: new PromisedTermFile(memberDirectory(paths, id)).term };
}

/** Returns this machine's copy of the cluster state, or null if it is missing or unreadable. */
export function readStateCopy(paths: ClusterPaths): ClusterState | null {
  return readVersionedCopy(paths).savedState;
}

function readVersionedCopy(paths: ClusterPaths): Omit<PersistedMemberState, 'promisedTerm'> {
  try {
    const { savedRevision, ...state } = JSON.parse(readFileSync(paths.stateCopy, 'utf8')) as Record<string, unknown>;
    return { savedState: parseClusterState(state), ...(typeof savedRevision === 'number' && { savedRevision }) };
  } catch {
    return { savedState: null };
  }
}

/** The data that a proxy last received from the store under `prefix`. */
interface RouterView {
  readonly prefix: string;
  readonly state: ClusterState;
  readonly reports: readonly MemberReport[];
}

/** Writes the proxy's view to disk whenever the state or the topology changes. Returns a function that stops that. */
export function mirrorRouterViewToDisk(paths: ClusterPaths, prefix: string, store: EtcdStore, log: Logger): () => void {
  const writer = new CoalescingWriter<RouterView>(view =>
    writeFileAtomically(null, paths.viewCopy, stringifyWithLsns(view)),
  );
  const reports = new Map<MemberId, MemberReport>();
  let savedKey = '';
  const saveIfChanged = (): void => {
    const { revision, state } = store.current;
    const key = stringifyWithLsns([revision, buildTopology(state, reports, null)]);
    if (key === savedKey) return;
    savedKey = key;
    writer
      .put({ prefix, state, reports: [...reports.values()] })
      .catch((error: Error) => log.warn(`The copy of the cluster's state is not up to date: ${error.message}`));
  };
  return store.watch({
    onState: saveIfChanged,
    onReport: report => {
      reports.set(report.id, report);
      saveIfChanged();
    },
  });
}

/** Returns the proxy's saved view, or null if it is missing, unreadable or of another cluster. */
export function readRouterView(paths: ClusterPaths, prefix: string): RouterView | null {
  try {
    const view = parseJsonWithLsns(readFileSync(paths.viewCopy, 'utf8')) as RouterView;
    return view.prefix === prefix
      ? { prefix, state: parseClusterState(view.state), reports: view.reports.map(parseMemberReport) }
      : null;
  } catch {
    return null;
  }
}
