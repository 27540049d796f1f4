// The router's top-level object. It creates the components that sessions share, and forwards topology changes to them.
// The shared components are the connection pools, the lanes (connections on which reads of many clients are
// multiplexed), the tracker of replica freshness, and the catalog caches. The router owns all knowledge about the
// servers' data, so the proxy replaces it as a whole when the topology's `generation` changes.

import { createSessionConsistencyState, UnusableReplicas } from '@understudy/core/routing';
import type { SqlParser } from '@understudy/sql';
import { listPreloadedNames } from '@understudy/sql/extensions';
import { ConnectionRegistry } from './backend/connection-registry.ts';
import type { ServerAddress } from './backend/socket.ts';
import { DatabaseRegistry } from './catalog/database-registry.ts';
import { CommitVisibility } from './freshness/commit-visibility.ts';
import { ConfirmedReads } from './freshness/confirmed-reads.ts';
import { FreshnessTracker } from './freshness/freshness-tracker.ts';
import { LookupServerChooser } from './freshness/lookup-servers.ts';
import { PositionTracker } from './freshness/position-tracker.ts';
import { ReadCosts } from './freshness/read-costs.ts';
import { SessionFloors } from './freshness/session-floors.ts';
import { SharedCommitCounter } from './freshness/shared-commit-counter.ts';
import { SharedProbes } from './freshness/shared-probes.ts';
import { ClientTimeoutEnforcer } from './frontend/client-timeouts.ts';
import { GarbageCollector } from './frontend/garbage-collector.ts';
import { ParameterStatusCache } from './frontend/parameter-status.ts';
import type { RouterPeerMessage, SessionContext } from './frontend/session-context.ts';
import { UploadGate } from './frontend/upload-gate.ts';
import { MultiplexedLaneManager } from './lanes/lane-manager.ts';
import { SharedReads } from './lanes/shared-reads.ts';
import type { RouterOptions } from './options.ts';
import { PoolManager } from './pool/pool-manager.ts';
import { PoolUserRegistry } from './pool/pool-users.ts';
import { SnapshotHolders } from './pool/snapshot-holders.ts';
import { ReplayGate } from './replay/replay-gate.ts';
import type { SharedReplays } from './replay/shared-replays.ts';
import { ReplicaReadMonitor } from './session/replica-read-monitor.ts';
import { Session, type SessionOptions } from './session/session.ts';
import { SpeculativeReads } from './speculation/speculative-reads.ts';
import { BackgroundTimer } from './stats/background-timer.ts';
import type { RouterCounters } from './stats/counters.ts';
import { InterruptedWorkReporter } from './stats/interrupted-work.ts';
import type { StatementSampler } from './stats/statement-sampler.ts';
import { PrimaryDrain } from './topology/primary-drain.ts';
import { PrimaryStopDetector } from './topology/primary-stops.ts';
import { SequenceGate } from './topology/sequence-gate.ts';
import type { RouterEvent, TopologySource } from './topology/source.ts';
import { TopologyTracker } from './topology/topology-tracker.ts';

/** Maximum time that startup waits for the servers to report their WAL positions. */
const INITIAL_POSITIONS_TIMEOUT_MS = 500;
/** A smaller lag cannot be measured by the polls, which are 200 ms apart. */
const MIN_REPORTED_LAG_MS = 300;
const NO_QUORUM = { obstacle: 'Understudy does not manage the synchronous standbys of these servers' };

/** The state that a router shares with the routers in the proxy's other worker threads. */
export interface RouterWorker {
  /** The shared memory behind every worker's `SharedCommitCounter`. */
  readonly commitCounterMemory: SharedArrayBuffer;
  /** Null, like `sharedReplays`, if there is only one worker. */
  readonly sharedProbes: SharedProbes | null;
  readonly sharedReplays: SharedReplays | null;
  broadcast(message: RouterPeerMessage): void;
}

/** The configuration and services that the proxy provides to its router. */
export interface RouterDependencies {
  /**
   * Components read these options on every use. The owner may change them in place, and must then call {@link
   * Router.onOptionsChanged}.
   */
  readonly options: RouterOptions;
  readonly topologySource: TopologySource;
  readonly parser: SqlParser;
  readonly onEvent: (event: RouterEvent) => void;
  /** Called after the router has applied a new topology. */
  readonly onTopology: () => void;
  readonly stats: RouterCounters;
  /** The statement sampler that all sessions share. */
  readonly statements: Readonly<StatementSampler>;
  readonly worker: RouterWorker;
  /** Produces the results of `SHOW understudy.<table>`. */
  readonly tables: SessionContext['adminTables'];
  readonly signalClient: SessionContext['signalClient'];
  readonly notifyRouters: SessionContext['peers']['broadcast'];
}

/** Serves the sessions of authenticated clients, and routes each statement to the appropriate server. */
export class Router {
  readonly context: SessionContext;
  /** Groups clients with equivalent logins, so that they share connection pools. */
  readonly poolUsers: PoolUserRegistry;
  readonly #replicaReadMonitor: ReplicaReadMonitor;
  readonly #clientTimeouts: ClientTimeoutEnforcer;
  readonly #interruptedWorkReporter: InterruptedWorkReporter;
  readonly #primaryStops: PrimaryStopDetector;
  readonly #sessions = new Set<Session>();
  readonly #onTopology: () => void;
  readonly #stopMovingReads: () => void;
  readonly #unusableReplicas = new UnusableReplicas();

  constructor({
    signalClient,
    notifyRouters,
    options,
    topologySource,
    parser,
    onEvent,
    onTopology,
    stats,
    statements,
    worker,
    tables,
  }: RouterDependencies) {
    const timer = new BackgroundTimer();
    const commitCounter = new SharedCommitCounter(worker.commitCounterMemory);
    const positions = new PositionTracker(options, topologySource.current(), {
      sharedProbes: worker.sharedProbes,
      commitCounter,
      readQuorum: async () => (await topologySource.readQuorum?.()) ?? NO_QUORUM,
    });
    const freshness = new FreshnessTracker(options, positions, commitCounter);
    const lookupServers = new LookupServerChooser(options, positions, freshness);
    topologySource.onUpstreamPosition?.((lsn, atMs) => positions.lag.recordPrimaryLsn(lsn, atMs));
    topologySource.onMemberRemoved?.(member => stats.readRoutes.forgetMember(member));
    this.#interruptedWorkReporter = new InterruptedWorkReporter(stats.retries, (term, counts) =>
      onEvent({ kind: 'interrupted', term, counts }),
    );
    const topologyTracker = new TopologyTracker(
      topologySource,
      options,
      () => this.#applyTopology(),
      event => {
        if (event.kind === 'switched') this.#interruptedWorkReporter.onPrimaryChange(event.term);
        onEvent(event);
      },
    );
    const connections = new ConnectionRegistry(topologyTracker.topology);
    const replayGate = new ReplayGate(topologyTracker, options, onEvent, worker.sharedReplays, connections);
    // A flush may take a transaction ID, which the check after a replay would take for a client's write.
    positions.mayFlushWal = () => replayGate.opened === null;
    const queryServer = (member: string, sql: string): Promise<(string | null)[][]> =>
      positions.getMonitor(member)?.query(sql) ?? Promise.reject(new Error(`${member} is not monitored`));
    const pools = new PoolManager(
      options,
      (member, barrier) => freshness.waitUntilReplayed(member, barrier),
      queryServer,
      this.#sessions,
      timer,
      connections,
    );
    this.poolUsers = new PoolUserRegistry(() => {
      // A login that was not seen before may depend on a recent change to the role on the primary, such as CREATE ROLE.
      // Treat the login as a commit, so that a replica serves it only after replaying any such change.
      freshness.recordCommit(createSessionConsistencyState());
      return freshness.createBarrier();
    });
    const commitVisibility = new CommitVisibility(positions);
    this.context = {
      options,
      topologyTracker,
      connections,
      replayGate,
      sequenceGate: new SequenceGate(topologyTracker, options, connections),
      primaryDrain: new PrimaryDrain(topologyTracker, this.#sessions, queryServer),
      timer,
      positions,
      freshness,
      lookupServers,
      speculativeReads: new SpeculativeReads(positions),
      sessionFloors: new SessionFloors(positions),
      commitVisibility,
      confirmedReads: new ConfirmedReads(positions, commitVisibility),
      stats,
      statementSampler: statements,
      peers: { broadcast: notifyRouters },
      onEvent,
      databases: new DatabaseRegistry(
        options,
        parser,
        lookupServers,
        address => pools.getCatalogConnections(address),
        message => onEvent({ kind: 'warning', message }),
        (database, digest) => worker.broadcast({ kind: 'catalog-polled', database, digest }),
        {
          onNewStatefulCode: (database, sinceMs) => pools.retireConnectionsUsedSince(database, sinceMs),
          onExtensionsChanged: database => pools.replaceConnections(database),
          onSettingObjectsChanged: database => this.poolUsers.onSettingObjectsChanged(database),
        },
      ),
      pools,
      lanes: new MultiplexedLaneManager(pools, options, member => positions.getRoundTripMs(member)),
      readCosts: new ReadCosts(positions),
      sharedReads: new SharedReads(),
      parameterStatusCache: new ParameterStatusCache(),
      snapshotHolders: new SnapshotHolders(),
      garbageCollector: new GarbageCollector(),
      uploads: new UploadGate(),
      adminTables: tables,
      signalClient,
    };
    positions.onNewConfiguration = ({ values }) =>
      this.context.databases.recordConfiguredLibraries(listPreloadedNames(values));
    this.#onTopology = onTopology;
    this.#primaryStops = new PrimaryStopDetector(topologyTracker.topology, this.#sessions);
    this.#clientTimeouts = new ClientTimeoutEnforcer(options, () => this.#sessions);
    this.#clientTimeouts.start();
    this.#replicaReadMonitor = new ReplicaReadMonitor(this.context, this.#sessions);
    positions.outageListeners.add(() => this.#onOutageChange());
    this.#stopMovingReads = timer.repeat(() => this.#moveReadsOffPrimary());
  }

  /** Starts polling the servers' WAL positions. Resolves when all have responded, or after a short timeout. */
  async start(): Promise<void> {
    const timeout = new Promise<void>(resolve => setTimeout(resolve, INITIAL_POSITIONS_TIMEOUT_MS).unref());
    await Promise.race([this.context.positions.start(this.context.timer), timeout]);
    this.context.pools.onTopology(this.context.topologyTracker.topology);
    this.context.primaryDrain.onTopology();
  }

  /** Addresses of all servers, the primary first. */
  get serverAddresses(): readonly (ServerAddress & { readonly id: string })[] {
    const { primary, replicas } = this.context.topologyTracker.topology;
    return primary.kind === 'absent' ? replicas : [primary.server, ...replicas];
  }

  /** Returns `RouterTraffic.unusableReplicas`. Call this every second or so. */
  checkReplicas(): Readonly<Record<string, string>> | undefined {
    const { options, positions } = this.context;
    const { topology, policy } = positions.view;
    const allowedMs = { strong: 0, session: 0, bounded: options.maxLagMs, eventual: Infinity }[options.consistency];
    const entries = topology.replicas.flatMap(({ id }) => {
      const state = positions.serverStates.get(id)!;
      const lagMs = topology.primary.kind === 'open' ? positions.lag.lagMs(state.position.lsn, state.observedAtMs) : 0;
      const isBehind = lagMs > Math.max(allowedMs, options.freshWaitMs, MIN_REPORTED_LAG_MS);
      const cause = this.#unusableReplicas.check(state, isBehind, policy.balance, performance.now());
      return cause === null ? [] : [[id, cause]];
    });
    return entries.length === 0 ? undefined : Object.fromEntries(entries);
  }

  /** Creates a session for an authenticated client. The session starts serving when its `begin` method is called. */
  createSession(options: SessionOptions, onEnd: () => void): Session {
    const session = new Session(this.context, options, () => {
      this.#sessions.delete(session);
      onEnd();
    });
    this.#sessions.add(session);
    return session;
  }

  /** Applies options that were changed in place. */
  onOptionsChanged(): void {
    const { positions, databases, pools } = this.context;
    this.#clientTimeouts.start();
    positions.onOptionsChanged();
    databases.onOptionsChanged();
    pools.onOptionsChanged();
  }

  /** Closes all connections to the servers. The caller must end the sessions first. */
  stop(): void {
    const { topologyTracker, positions, databases, lanes, pools } = this.context;
    this.#clientTimeouts.stop();
    this.#interruptedWorkReporter.stop();
    this.#replicaReadMonitor.stop();
    this.#stopMovingReads();
    this.#primaryStops.stop();
    topologyTracker.stop();
    this.context.replayGate.stop();
    this.context.sequenceGate.stop();
    this.context.primaryDrain.stop();
    positions.stop();
    databases.stop();
    lanes.stop();
    pools.stop();
  }

  #onOutageChange(): void {
    const { topologyTracker, positions } = this.context;
    if (positions.view.outage.primaryAnswers) topologyTracker.endHold();
    topologyTracker.wakeHeldRequests();
    this.#moveReadsOffPrimary();
  }

  #moveReadsOffPrimary(): void {
    if (this.context.positions.view.outage.avoidsPrimary) for (const session of this.#sessions) session.leavePrimary();
  }

  #applyTopology(): void {
    const { topologyTracker, positions, pools, connections, databases } = this.context;
    this.context.replayGate.onTopology();
    this.context.sequenceGate.onTopology();
    databases.onTopology();
    positions.onTopology(topologyTracker.topology);
    pools.onTopology(topologyTracker.topology);
    connections.onTopology(topologyTracker.topology);
    this.#primaryStops.onTopology(topologyTracker.topology);
    this.context.primaryDrain.onTopology();
    this.#onTopology();
  }
}
