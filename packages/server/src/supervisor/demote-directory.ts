// Demotes a stopped single-machine cluster by editing its state file.

import { standbySlotName, formatSourceHosts, UnderstudyError } from '@understudy/core/cluster';
import { createDemotedState } from '@understudy/core/failover';
import { EmbeddedStore } from '../store/embedded.ts';
import { protectAdoptedServer } from './adopted-server.ts';
import { inspectDirectory } from './directory.ts';
import { EventLog } from './event-log.ts';
import { lockDirectory } from './lock.ts';
import { clusterPaths } from './paths.ts';
import { readSecrets } from './secrets.ts';
import { findDemotionBlocker } from './standby-operations.ts';
import { checkSourceCluster, parseSourceOption } from './standby-source.ts';

/** Makes a stopped cluster a standby of the source, so that its former primary never accepts a write under its old term again. The source must be reachable, as for a running cluster. Returns a message for the user. Throws `demotion-refused`, `source-unusable`, `already-running` or `no-cluster`. */
export async function demoteDirectory(directory: string, standbyOf: string): Promise<string> {
  const source = parseSourceOption(standbyOf);
  const paths = clusterPaths(directory);
  const content = inspectDirectory(paths);
  if (content.kind === 'new') throw new UnderstudyError('no-cluster', { path: directory });
  protectAdoptedServer(paths, 'demote');
  const lock = lockDirectory(paths.lock);
  try {
    const store = EmbeddedStore.open(paths.state);
    const { revision, state } = store.current;
    const why = findDemotionBlocker(state, source);
    if (why !== null) throw new UnderstudyError('demotion-refused', { why });
    const password = readSecrets(paths.secrets).replication;
    const needs = { systemId: state.systemId, major: content.marker.major, limits: null, slot: standbySlotName(state.name) };
    await checkSourceCluster(source, { password, tls: null, needs });
    const next = createDemotedState(state, source, Date.now());
    await store.change(revision, next);
    const message = `The cluster in ${directory} is now a standby of ${formatSourceHosts(source)}.`;
    new EventLog(paths.events).appendChange(state, next, message);
    await store.close();
    return `${message} Start it with \`understudy up\`.`;
  } finally {
    lock.release();
  }
}
