// Demotes a stopped single-machine cluster by editing its state file.

import { formatSourceHosts, standbySlotName, UnderstudyError } from '@understudy/core/cluster';
import { createDemotedState } from '@understudy/core/failover';
import { protectAdoptedServer } from '../cluster-dir/adopted-server.ts';
import { inspectDirectory } from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { readSecrets } from '../cluster-dir/secrets.ts';
import { checkSourceCluster, parseSourceOption } from '../provision/standby-source.ts';
import { EventLog } from '../status/event-log.ts';
import { EmbeddedStore } from '../store/embedded.ts';
import { findDemotionBlocker } from './standby-operations.ts';

/** Makes a stopped cluster a standby of the source (the cluster that it will replicate from). Because the cluster need not be started for this, its former primary has no chance to accept another write. The source must be reachable, as when a running cluster is demoted. Returns a message for the user. Throws `demotion-refused`, `source-unusable`, `already-running` or `no-cluster`. */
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
    const needs = {
      systemId: state.systemId,
      major: content.marker.major,
      limits: null,
      slot: standbySlotName(state.name),
    };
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
