// Monitors the source: the external cluster from which this standby cluster streams WAL. The monitor finds the source's
// primary, measures the lag, maintains this cluster's replication slot on each source server, and drops those slots
// after this cluster is promoted.
//
// Only one member, the standby leader, streams from the source. In the cluster state, `rule.primary` names the elected
// leader, and `proposal.by` names the candidate in an election.

import {
  type ClusterState,
  formatSourceAddress,
  type Lsn,
  type MemberId,
  maxLsn,
  type ServerReport,
  type SourceClusterReport,
  type SourceConfiguration,
  type SourceConnectionSpec,
  type SourceServerAddress,
  standbyClusterSlotName,
  type WalPosition,
} from '@understudy/core/cluster';
import { chooseSourceServer, findNewerSourcePosition, type ObservedSourceCluster } from '@understudy/core/failover';
import { monotonicMs } from '@understudy/os';
import { type Connection, ConnectionCache } from '@understudy/postgres/client';
import { readDefaultHotStandbyLimits } from '@understudy/postgres/config';
import {
  dropSlotOnSourceServer,
  maintainSlotOnSourceServer,
  observeSourceServer,
  type PostgresServer,
  readSourceConfiguration,
  type SourceServerObservation,
  type SourceServerRequirements,
  sourceServerEndpoint,
  toSourceServerFault,
} from '@understudy/postgres/instance';

/**
 * How often a member polls the source. The standby leader polls often, to measure the lag and to notice a failover in
 * the source. The other members only check that they could take over from the leader.
 */
const OBSERVE_INTERVAL_MS = { leader: 500, other: 5000 };
const QUERY_TIMEOUT_MS = 2000;
/** The interval between attempts to read all of the source's configuration. The source logs each refused login. */
const CONFIGURATION_RETRY_MS = 30_000;
/**
 * How often the slots on the source's servers are advanced. A slot that this cluster does not stream from does not
 * advance by itself.
 */
const SLOT_MAINTENANCE_INTERVAL_MS = 10_000;
/** The check for a shutdown checkpoint needs a restartpoint, which can take a long time on a large server. */
const SHUTDOWN_CHECK_TIMEOUT_MS = 60_000;
const SHUTDOWN_CHECK_INTERVAL_MS = 1000;

/** After a promotion, the agent tries for this long to drop this cluster's slots on the former source. */
const SLOT_CLEANUP_TIMEOUT_MS = 86_400_000;

/**
 * The result of checking whether the local WAL ends with a shutdown checkpoint. `lsn` is where the WAL ended at the
 * time of the check. `lsn` and `isShutdownRecord` are null while a check is running, and after an inconclusive one.
 */
interface ShutdownCheck {
  readonly isShutdownRecord: boolean | null;
  readonly lsn: Lsn | null;
  readonly checkedAtMs: number;
  readonly isRunning: boolean;
}

const NOT_CHECKED: ShutdownCheck = {
  isShutdownRecord: null,
  lsn: null,
  checkedAtMs: Number.NEGATIVE_INFINITY,
  isRunning: false,
};

/** The result of observing one server of the source. */
type ObservationResult =
  | ({ readonly kind: 'seen' } & SourceServerObservation)
  | { readonly kind: 'fault'; readonly fault: ObservedSourceCluster['faults'][number] };

/**
 * Polls the source's servers, with one persistent connection per server, and remembers the furthest WAL position seen.
 * No method blocks the caller.
 */
export class SourceClusterMonitor {
  readonly #self: MemberId;
  readonly #localServer: PostgresServer;
  readonly #onChange: () => void;
  readonly #log: (line: string) => void;
  readonly #connections = new Map<string, ConnectionCache>();
  #source: SourceConnectionSpec | null = null;
  #slotName = '';
  /**
   * The source from which this cluster streamed before its promotion. `hosts` lists the servers that may still have
   * this cluster's slot. `atMs` is when this monitor noticed the promotion, and `triedAtMs` is when it last tried to
   * drop the slots.
   */
  #formerSource: {
    readonly source: SourceConnectionSpec;
    readonly hosts: readonly SourceServerAddress[];
    readonly atMs: number;
    readonly triedAtMs: number;
  } | null = null;
  #observation: ObservedSourceCluster | null = null;
  #observedAtMs: number | null = null;
  #observationStartedAtMs = Number.NEGATIVE_INFINITY;
  #isQueryingSource = false;
  #slotsMaintainedAtMs = Number.NEGATIVE_INFINITY;
  #newestPosition: { readonly wal: WalPosition; readonly atMs: number } | null = null;
  #shutdownCheck: ShutdownCheck = NOT_CHECKED;
  #primarySeenAtMs: number | null = null;
  /** `key` identifies the server and its last reload. */
  #configuration: { readonly key: string; readonly value: SourceConfiguration; readonly atMs: number } | null = null;

  constructor(self: MemberId, server: PostgresServer, onChange: () => void, log: (line: string) => void) {
    this.#self = self;
    this.#localServer = server;
    this.#onChange = onChange;
    this.#log = log;
  }

  /** The latest observation, or null before the first. */
  get observation(): ObservedSourceCluster | null {
    return this.#observation;
  }

  /** Returns the part of the member's report about the source, or null if this is not a standby cluster. */
  buildReport(server: ServerReport): SourceClusterReport | null {
    if (this.#source === null) return null;
    const now = monotonicMs();
    const newest = this.#newestPosition;
    const { lsn, isShutdownRecord } = this.#shutdownCheck;
    return {
      servers: (this.#observation?.servers ?? []).map(({ slotLsn: _slotLsn, ...status }) => status),
      faults: this.#observation?.faults ?? [],
      ageMs: this.#observedAtMs === null ? null : Math.round(now - this.#observedAtMs),
      newest: newest && { ...newest.wal, ageMs: Math.round(now - newest.atMs) },
      primarySeenMs: this.#primarySeenAtMs === null ? null : Math.round(now - this.#primarySeenAtMs),
      // The result of the shutdown checkpoint check is valid only if the local WAL has not grown since that check.
      endsWithShutdown: lsn !== null && lsn === durableLsn(server) ? isShutdownRecord : null,
    };
  }

  /**
   * Must be called in every iteration of the agent's loop. In a standby cluster, starts an observation of the source if
   * one is due. After a promotion, drops this cluster's slots on the former source instead.
   */
  runIfDue(state: ClusterState, report: ServerReport): void {
    if (!state.standby) {
      if (this.#source !== null) this.#stopMonitoringSource(this.#source);
      this.#dropSlotsOnFormerSource();
      return;
    }
    this.#formerSource = null;
    this.#source = state.standby.source;
    this.#slotName = standbyClusterSlotName(state.name);
    const isStandbyLeader = (state.rule?.primary ?? state.proposal?.by) === this.#self;
    const intervalMs = isStandbyLeader ? OBSERVE_INTERVAL_MS.leader : OBSERVE_INTERVAL_MS.other;
    if (this.#isQueryingSource || monotonicMs() - this.#observationStartedAtMs < intervalMs) return;
    this.#isQueryingSource = true;
    this.#observationStartedAtMs = monotonicMs();
    void this.#observeAll(state, state.standby.source, report, isStandbyLeader)
      .catch((error: Error) => this.#log(`the source could not be checked: ${error.message}`))
      .finally(() => {
        this.#isQueryingSource = false;
        this.#onChange();
      });
  }

  async #observeAll(
    state: ClusterState,
    source: SourceConnectionSpec,
    report: ServerReport,
    isStandbyLeader: boolean,
  ): Promise<void> {
    const atMs = monotonicMs();
    const members = Object.values(state.members);
    const requirements = await this.#buildServerRequirements(state, report);
    const outcomes = await Promise.all(
      source.hosts.map(async (address): Promise<ObservationResult> => {
        if (members.some(({ host, port }) => host === address.host && port === address.port))
          return {
            kind: 'fault',
            fault: { ...address, code: 'in-this-cluster', why: 'it is a member of this cluster' },
          };
        return await this.#observeServer(source, address, requirements);
      }),
    );
    const successes = outcomes.flatMap(outcome => (outcome.kind === 'seen' ? [outcome] : []));
    const configuration = isStandbyLeader ? await this.#readConfiguration(source, successes) : undefined;
    if (this.#source === null) return;
    const systemId = successes[0]?.systemId ?? null;
    this.#observation = {
      systemId,
      configuration,
      // Keep only the servers that have the same system identifier as the first listed server that responded. The
      // filter matters only until this cluster has its own system identifier. After that, every source server is
      // checked against this cluster's identifier.
      servers: successes.filter(success => success.systemId === systemId).map(({ server }) => server),
      faults: outcomes.flatMap(outcome => (outcome.kind === 'fault' ? [outcome.fault] : [])),
    };
    this.#observedAtMs = atMs;
    this.#updateNewestPosition(atMs);
    if (this.#observation.servers.some(({ role }) => role === 'primary')) this.#primarySeenAtMs = atMs;
    this.#checkForShutdownRecord(report);
    if (isStandbyLeader && report.kind === 'replica') await this.#maintainSlots(source, report);
  }

  /** Reads the configuration again after each reload of the source. Returns undefined if no server answers. */
  async #readConfiguration(
    source: SourceConnectionSpec,
    seen: readonly SourceServerObservation[],
  ): Promise<SourceConfiguration | undefined> {
    const server = chooseSourceServer(
      seen.map(each => each.server),
      null,
    );
    if (server === null) return undefined;
    const key = `${formatSourceAddress(server)} ${seen.find(each => each.server === server)!.configLoadTime}`;
    const primaryAddress = server.role === 'primary' ? formatSourceAddress(server) : undefined;
    const last = this.#configuration;
    if (last?.key === key && !(last.value.isPartial && monotonicMs() - last.atMs > CONFIGURATION_RETRY_MS))
      return { ...last.value, primaryAddress };
    const { spec } = this.#localServer;
    const value = await readSourceConfiguration(spec, sourceServerEndpoint(spec, source, server)).catch(
      (error: Error) => ({
        settings: {},
        resultSettings: {},
        isPartial: true,
        accessProblem: `they could not be read (${error.message})`,
      }),
    );
    this.#configuration = { key, value, atMs: monotonicMs() };
    return { ...value, primaryAddress };
  }

  async #buildServerRequirements(state: ClusterState, report: ServerReport): Promise<SourceServerRequirements> {
    const { spec } = this.#localServer;
    return {
      systemId: state.systemId,
      major: spec.provider.version.major,
      standbyLimits:
        report.kind === 'absent' ? await readDefaultHotStandbyLimits(spec, spec.settings.operatorSettings) : null,
      slotName: this.#slotName,
    };
  }

  async #observeServer(
    source: SourceConnectionSpec,
    address: SourceServerAddress,
    requirements: SourceServerRequirements,
  ): Promise<ObservationResult> {
    try {
      return {
        kind: 'seen',
        ...(await this.#withConnection(source, address, connection =>
          observeSourceServer(connection, address, requirements),
        )),
      };
    } catch (error) {
      return { kind: 'fault', fault: toSourceServerFault(address, error) };
    }
  }

  /**
   * Runs `use` on the persistent connection. That connection may have broken unnoticed, so a failure is retried once on
   * a new connection.
   */
  async #withConnection<T>(
    source: SourceConnectionSpec,
    address: SourceServerAddress,
    use: (connection: Connection) => Promise<T>,
  ): Promise<T> {
    const name = formatSourceAddress(address);
    let connections = this.#connections.get(name);
    if (!connections) this.#connections.set(name, (connections = new ConnectionCache()));
    const endpoint = sourceServerEndpoint(this.#localServer.spec, source, address);
    const wasConnected = connections.hasOpenConnection;
    try {
      return await connections.use(endpoint, 'cached', QUERY_TIMEOUT_MS, use);
    } catch (error) {
      if (!wasConnected) throw error;
      return await connections.use(endpoint, 'fresh', QUERY_TIMEOUT_MS, use);
    }
  }

  #updateNewestPosition(atMs: number): void {
    const wal = findNewerSourcePosition(this.#newestPosition?.wal ?? null, this.#observation?.servers ?? []);
    if (wal) this.#newestPosition = { wal, atMs };
  }

  /**
   * Checks in the background whether the local WAL ends with a shutdown checkpoint. The check needs a restartpoint,
   * which can be slow, so it runs only while no primary of the source responds.
   */
  #checkForShutdownRecord(report: ServerReport): void {
    const hasPrimary = this.#observation?.servers.some(({ role }) => role === 'primary');
    const localLsn = durableLsn(report);
    // After a new copy, another record can end at the same LSN.
    if (localLsn === null && !this.#shutdownCheck.isRunning) this.#shutdownCheck = NOT_CHECKED;
    if (hasPrimary || localLsn === null || this.#shutdownCheck.lsn === localLsn) return;
    if (this.#shutdownCheck.isRunning || monotonicMs() - this.#shutdownCheck.checkedAtMs < SHUTDOWN_CHECK_INTERVAL_MS)
      return;
    this.#shutdownCheck = { isShutdownRecord: null, lsn: null, checkedAtMs: monotonicMs(), isRunning: true };
    const recordResult = (isShutdownRecord: boolean | null): void => {
      // After an inconclusive check, `lsn` stays null, so that the check is repeated.
      this.#shutdownCheck = {
        ...this.#shutdownCheck,
        isShutdownRecord,
        lsn: isShutdownRecord === null ? null : localLsn,
        isRunning: false,
      };
      this.#onChange();
    };
    this.#localServer
      .walEndsWithShutdownCheckpoint(SHUTDOWN_CHECK_TIMEOUT_MS)
      .then(recordResult, () => recordResult(null));
  }

  async #maintainSlots(
    source: SourceConnectionSpec,
    report: Extract<ServerReport, { kind: 'replica' }>,
  ): Promise<void> {
    const servers = this.#observation?.servers ?? [];
    const isSlotMissing = servers.some(({ slotLsn }) => slotLsn === null);
    if (!isSlotMissing && monotonicMs() - this.#slotsMaintainedAtMs < SLOT_MAINTENANCE_INTERVAL_MS) return;
    this.#slotsMaintainedAtMs = monotonicMs();
    const localLsn = durableLsn(report);
    await Promise.all(
      servers.map(address =>
        this.#withConnection(source, address, connection =>
          maintainSlotOnSourceServer(connection, this.#slotName, localLsn),
        ).catch((error: Error) =>
          this.#log(`the slot ${this.#slotName} on ${formatSourceAddress(address)}: ${error.message}`),
        ),
      ),
    );
  }

  /**
   * Discards the observations when the cluster is no longer a standby, and remembers the source so that its slots can
   * be dropped.
   */
  #stopMonitoringSource(source: SourceConnectionSpec): void {
    this.#formerSource = { source, hosts: source.hosts, atMs: monotonicMs(), triedAtMs: Number.NEGATIVE_INFINITY };
    this.#source = null;
    this.#observation = null;
    this.#observedAtMs = null;
    this.#newestPosition = null;
    this.#shutdownCheck = NOT_CHECKED;
    this.#primarySeenAtMs = null;
  }

  /**
   * Drops this cluster's slots on the former source, because they would retain WAL. The source's servers may be down
   * for a while, so the drop is retried on each server until it succeeds or `SLOT_CLEANUP_TIMEOUT_MS` has passed.
   */
  #dropSlotsOnFormerSource(): void {
    const former = this.#formerSource;
    if (former === null || this.#isQueryingSource || monotonicMs() - former.triedAtMs < SLOT_MAINTENANCE_INTERVAL_MS)
      return;
    this.#formerSource = { ...former, triedAtMs: monotonicMs() };
    this.#isQueryingSource = true;
    const tryDropSlot = (address: SourceServerAddress): Promise<SourceServerAddress | null> =>
      this.#withConnection(former.source, address, connection =>
        dropSlotOnSourceServer(connection, this.#slotName),
      ).then(
        () => null,
        () => address,
      );
    void Promise.all(former.hosts.map(tryDropSlot)).then(outcomes => {
      this.#isQueryingSource = false;
      const hosts = outcomes.filter(address => address !== null);
      const isFinished = hosts.length === 0 || monotonicMs() - former.atMs > SLOT_CLEANUP_TIMEOUT_MS;
      if (this.#formerSource !== null) this.#formerSource = isFinished ? null : { ...this.#formerSource, hosts };
      if (!isFinished) return;
      for (const connection of this.#connections.values()) connection.closeIdle();
      this.#connections.clear();
    });
  }
}

/** Returns the LSN up to which a replica has WAL on its own disk, or null if that is unknown. */
function durableLsn(server: ServerReport): Lsn | null {
  if (server.kind !== 'replica') return null;
  const { receiveLsn, replayLsn } = server;
  return receiveLsn === null && replayLsn === null ? null : maxLsn(receiveLsn ?? 0n, replayLsn ?? 0n);
}
