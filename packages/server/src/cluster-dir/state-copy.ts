// Keeps a copy of the cluster state on each member's disk. If etcd loses its data, `understudy machine recover`
// restores the state from that copy.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import type { ClusterState, MemberId } from '@understudy/core/cluster';
import type { PersistedMemberState } from '@understudy/core/failover';
import { parseClusterState } from '@understudy/core/schemas';
import { PromisedTermFile } from '../agent/state/promise-file.ts';
import type { Logger } from '../log/log.ts';
import { writeFileAtomically } from '../postgres/os/files.ts';
import { CoalescingWriter } from '../store/etcd/coalescing-writer.ts';
import type { EtcdStore } from '../store/etcd/store.ts';
import { type ClusterPaths, memberDirectory } from './paths.ts';

const stateCopyPath = ({ root }: ClusterPaths): string => join(root, 'state-copy.json');

/**
 * Watches the store, and writes each new cluster state to disk in the background. Returns a function that stops
 * watching.
 */
export function mirrorStateToDisk(paths: ClusterPaths, store: EtcdStore, log: Logger): () => void {
  const writer = new CoalescingWriter<ClusterState>(state =>
    writeFileAtomically(null, stateCopyPath(paths), `${JSON.stringify(state)}\n`),
  );
  return store.watch({
    onState: ({ state }) =>
      void writer
        .put(state)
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
  return { savedState: readStateCopy(paths), promisedTerm: new PromisedTermFile(memberDirectory(paths, id)).term };
}

/** Returns this machine's copy of the cluster state, or null if it is missing or unreadable. */
export function readStateCopy(paths: ClusterPaths): ClusterState | null {
  try {
    return parseClusterState(JSON.parse(readFileSync(stateCopyPath(paths), 'utf8')));
  } catch {
    return null;
  }
}
