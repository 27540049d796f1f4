// The faults of the check of outages. Most of them keep the primary from a proxy, which must then take the floors of
// its reads from a quorum of replicas. Some also make a replica, or the proxy's view of the store, misleading.

import { setTimeout as sleep } from 'node:timers/promises';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import type { Machines } from '../machines/machines.ts';
import { expectSuccess } from '../support/program.ts';
import { queryOnce, ReconnectingClient } from './outage-clients.ts';
import { type OutageWorkload, PROXIES, type ProxyIndex } from './outage-workload.ts';

const ETCD_PORT = 2379;
/** Long enough for a direct writer to get ahead of a replica, and for readers to notice. */
const EXPOSURE_MS = 1500;

/** The cluster at the start of a fault. Machines are given by their addresses. */
export interface OutageScene {
  readonly machines: Machines;
  readonly workload: OutageWorkload;
  readonly status: StatusDocument;
  readonly primary: string;
  readonly replicas: readonly [string, string];
  /**
   * Waits for less than a lease, and requires answers for all readers of these proxies in that time. The fault must
   * keep the primary from these proxies throughout.
   */
  expectReads(proxies: readonly ProxyIndex[]): Promise<void>;
}

/** All faults, by name. The caller removes the cuts of the network afterwards. */
export const OUTAGES = {
  'proxy-cut-from-primary': async ({ machines, primary, expectReads }) => {
    machines.network.cut(machines.proxies[0]!, [primary]);
    await expectReads([0]);
  },

  'primary-frozen': async ({ machines, primary, expectReads }) => {
    machines.network.signalAll(primary, 'SIGSTOP');
    await expectReads(PROXIES);
    machines.network.signalAll(primary, 'SIGCONT');
  },

  'primary-frozen-until-failover': async scene => {
    scene.machines.network.signalAll(scene.primary, 'SIGSTOP');
    await scene.expectReads(PROXIES);
    await waitForFailover(scene);
    scene.machines.network.signalAll(scene.primary, 'SIGCONT');
  },

  // The direct writer still reaches the old primary.
  'primary-cut-off': async scene => {
    const { network, etcd, proxies } = scene.machines;
    network.cut(scene.primary, [...scene.replicas, ...etcd, ...proxies]);
    await scene.expectReads(PROXIES);
    await waitForFailover(scene);
  },

  'primary-killed': async scene => {
    await makeSecondReplicaLag(scene);
    killPostmaster(scene, scene.primary);
    await waitForFailover(scene);
  },

  'primary-killed-while-paused': async scene => {
    await operate(scene, 'cluster', 'pause');
    await makeSecondReplicaLag(scene);
    killPostmaster(scene, scene.primary);
    await scene.expectReads(PROXIES);
    await operate(scene, 'cluster', 'resume');
  },

  'ddl-then-primary-frozen': async scene => {
    const { machines, workload, primary } = scene;
    await workload.changeSchema({ connectionString: machines.url(1) });
    machines.network.signalAll(primary, 'SIGSTOP');
    await expectReadsOfNewSessions(scene);
    machines.network.signalAll(primary, 'SIGCONT');
  },

  // One replica lacks the DDL, and the proxies have not seen it.
  'ddl-then-proxies-cut-from-primary': async scene => {
    const { machines, workload, primary } = scene;
    await makeSecondReplicaLag(scene);
    await workload.changeSchema(machines.directLogin(primary));
    machines.network.cut(primary, machines.proxies);
    await expectReadsOfNewSessions(scene);
  },

  // The answers of the primary and of the quorum overtake each other.
  'primary-overloaded': async ({ machines: { network }, primary }) => {
    for (let turn = 0; turn < 30; turn++) {
      network.signalAll(primary, 'SIGSTOP');
      await sleep(20 + 100 * (turn % 5));
      network.signalAll(primary, 'SIGCONT');
      await sleep(30);
    }
  },

  switchover: scene => operate(scene, 'switchover', '--yes'),

  // The first proxy reaches only the replica that lags, so it would be misled if one answer were enough. That replica
  // then leaves the cohort, and joins it again.
  'replica-lags': async scene => {
    const { machines, primary, replicas } = scene;
    machines.network.cut(primary, machines.proxies);
    machines.network.cut(machines.proxies[0]!, [replicas[0]]);
    await makeSecondReplicaLag(scene);
    await scene.expectReads([1]);
    await waitForCohort(scene, [replicas[0]]);
    await scene.expectReads([1]);
    machines.network.heal(replicas[1]);
    await waitForCohort(scene, scene.replicas);
    await scene.expectReads([1]);
  },

  // The only replica with the newest commits restarts, and has much WAL to replay before it gets to them.
  'replica-restarts': async scene => {
    const { machines, primary, replicas } = scene;
    await queryMember(scene, replicas[0], 'select pg_wal_replay_pause()');
    await queryMember(scene, primary, 'insert into bulk select generate_series(1, 300000)');
    machines.network.cut(primary, machines.proxies);
    await makeSecondReplicaLag(scene);
    machines.network.cut(replicas[0], [primary]);
    killPostmaster(scene, replicas[0]);
    await sleep(2 * EXPOSURE_MS);
  },

  // The proxies are frozen while only the replica that lags has answered them. Meanwhile that replica catches up and
  // becomes the whole cohort, so its old answer must not count under the new rule. Its replay is held back, so that a
  // read with that floor would be stale. The usual readers cannot show that: they have waited since the proxies were
  // cut off, and so need not see the later commit.
  'cohort-changes-under-frozen-proxies': async scene => {
    const { machines, workload, primary, replicas } = scene;
    const { network, proxies } = machines;
    const startReads = await workload.openIdleReaders();
    for (const proxy of proxies) network.cut(proxy, [primary, replicas[0]]);
    network.cut(replicas[1], [primary]);
    const blocker = await blockReplay(scene, replicas[1]);
    await workload.commitOnce(machines.directLogin(primary));
    network.cut(replicas[0], [primary]);
    startReads();
    await sleep(EXPOSURE_MS);
    for (const proxy of proxies) network.signalAll(proxy, 'SIGSTOP');
    network.heal(replicas[1]);
    await waitForCohort(scene, [replicas[1]]);
    for (const proxy of proxies) {
      network.signalAll(proxy, 'SIGCONT');
      await sleep(EXPOSURE_MS);
    }
    blocker.close();
  },

  // The proxies learn late that commits wait for no replica, so they would be misled by a cached rule. A proxy that
  // is cut off from the store soon distrusts its view, and would not be.
  'primary-runs-alone': async scene => {
    const { network, etcd, members, proxies } = scene.machines;
    await operate(scene, 'config', 'set', 'whenAlone', 'continue');
    await network.delay(proxies[0]!, etcd, [ETCD_PORT], 400);
    await network.delay(proxies[1]!, etcd, [ETCD_PORT], 150);
    await scene.workload.waitForProgress();
    network.cut(scene.primary, proxies);
    // Replicas that reach neither the primary nor each other elect nobody, so the primary goes on without them.
    for (const replica of scene.replicas) network.cut(replica, members);
    await waitForCohort(scene, []);
    await sleep(EXPOSURE_MS);
    for (const replica of scene.replicas) network.heal(replica);
    await waitForCohort(scene, scene.replicas);
    await sleep(EXPOSURE_MS);
    for (const proxy of proxies) await network.removeDelay(proxy);
    await operate(scene, 'config', 'set', 'whenAlone', 'auto');
  },

  'proxy-cut-from-store-and-primary': async scene => {
    const { network, etcd, proxies } = scene.machines;
    network.cut(proxies[0]!, [scene.primary, ...etcd]);
    await operate(scene, 'switchover', '--yes');
    await sleep(EXPOSURE_MS);
  },
} as const satisfies Record<string, (scene: OutageScene) => Promise<void>>;

export type OutageName = keyof typeof OUTAGES;

export function isOutageName(name: string): name is OutageName {
  return Object.hasOwn(OUTAGES, name);
}

/** A statement that a proxy has sent to the primary before it knew the new schema may be a write, and has to wait. */
async function expectReadsOfNewSessions({ workload, expectReads }: OutageScene): Promise<void> {
  await sleep(1000);
  workload.reconnectReaders();
  await expectReads(PROXIES);
}

async function makeSecondReplicaLag({ machines, primary, replicas }: OutageScene): Promise<void> {
  machines.network.cut(replicas[1], [primary]);
  await sleep(300);
}

/**
 * Holds back a replica's replay with a lock conflict, until the returned client is closed. A replica whose replay is
 * paused would get no reads.
 */
async function blockReplay(scene: OutageScene, replica: string): Promise<ReconnectingClient> {
  const blocker = new ReconnectingClient(scene.machines.directLogin(replica));
  await blocker.query('begin; lock table bulk in access share mode');
  await queryMember(scene, scene.primary, 'begin; lock table bulk; commit');
  await sleep(300);
  return blocker;
}

function killPostmaster({ machines, status }: OutageScene, address: string): void {
  process.kill(status.members.find(({ id }) => machines.addressOf(id) === address)!.postmasterPid!, 'SIGKILL');
}

async function operate({ machines, replicas }: OutageScene, ...args: string[]): Promise<void> {
  expectSuccess(await machines.command(machines.members.indexOf(replicas[0]), ...args));
}

function queryMember({ machines }: OutageScene, address: string, sql: string): Promise<unknown> {
  return queryOnce(machines.directLogin(address), sql);
}

function waitForFailover({ machines, status, replicas }: OutageScene): Promise<unknown> {
  const asked = replicas.map(replica => machines.members.indexOf(replica));
  const hasNewPrimary = ({ term, primary }: StatusDocument): boolean => term > status.term && primary !== null;
  return machines.whenStatus('a failover', hasNewPrimary, undefined, asked);
}

function waitForCohort({ machines, primary }: OutageScene, addresses: readonly string[]): Promise<unknown> {
  const hasCohort = ({ durability }: StatusDocument): boolean =>
    durability.cohort.map(id => machines.addressOf(id)).join() === addresses.join();
  return machines.whenStatus(`the cohort [${addresses}]`, hasCohort, undefined, [machines.members.indexOf(primary)]);
}
