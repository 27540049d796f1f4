// Demotes a stopped single-machine cluster by editing its state file.

import { formatSourceHosts, standbyClusterSlotName, UnderstudyError } from '@understudy/core/cluster';
import { createDemotedClusterState, describeDemotion, requireDemotable } from '@understudy/core/failover';
import { readLastCheckpointPosition } from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import { EmbeddedStore } from '@understudy/store';
import { inspectClusterDirectory } from '../cluster-dir/directory.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { clusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { readSecrets } from '../cluster-dir/secrets.ts';
import { checkSourceCluster } from '../provision/standby-source.ts';
import { EventLog } from '../status/event-log.ts';
import { checkDemotion } from './standby-operations.ts';

/**
 * Turns a stopped cluster into a standby cluster that replicates from the source cluster named by `standbyOf`. The
 * stopped cluster is not started for this, so its former primary has no chance to accept another write. The source
 * cluster must be reachable. A dry run makes the same checks and changes nothing. Returns a message for the user.
 * Throws `demotion-refused`, `demotion-loses-data`, `source-unusable`, `already-running` or `no-cluster`.
 */
export async function demoteStoppedCluster(
  directory: string,
  standbyOf: string,
  { dryRun = false, acceptDataLoss = false }: { readonly dryRun?: boolean; readonly acceptDataLoss?: boolean },
): Promise<string> {
  const paths = clusterPaths(directory);
  const content = await inspectClusterDirectory(paths);
  if (content.kind === 'new') throw new UnderstudyError('no-cluster', { path: directory });
  const lock = await lockDirectory(paths.lock);
  try {
    const store = await EmbeddedStore.open(paths.state);
    const { revision, state } = store.current;
    if (state.standby)
      throw new UnderstudyError('demotion-refused', { why: 'it is already a standby, and is not running' });
    const source = requireDemotable(state, standbyOf);
    const password = (await readSecrets(paths.secrets)).replication;
    const requirements = {
      systemId: state.systemId,
      major: content.marker.major,
      standbyLimits: null,
      slotName: standbyClusterSlotName(state.name),
    };
    const { status } = await checkSourceCluster(source, { password, tls: null, requirements });
    const primary = { directory: memberDirectory(paths, state.rule!.primary), major: content.marker.major };
    const own = await readLastCheckpointPosition(memberPaths(primary.directory).dataDirectory);
    const demotion = await checkDemotion(own, status, { ...primary, acceptDataLoss });
    const outcome = `a standby of ${formatSourceHosts(source)}. ${describeDemotion(demotion)}`;
    if (dryRun) return `The stopped cluster in ${directory} becomes ${outcome}`;
    const demotedState = createDemotedClusterState(state, source, demotion, Date.now());
    await store.compareAndSwap(revision, demotedState);
    const message = `The cluster in ${directory} is now ${outcome}`;
    new EventLog(paths.events).appendStateChange(state, demotedState, message);
    await store.close();
    return `${message} Start it with \`understudy up\`.`;
  } finally {
    await lock.release();
  }
}
