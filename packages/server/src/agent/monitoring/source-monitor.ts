// Monitors the source cluster that a standby cluster follows. It finds the source's primary, measures the lag,
// maintains this cluster's replication slot on the source's servers, and drops those slots after a promotion.

import {
  type ClusterState,
  formatSourceAddress,
  type Lsn,
  type MemberId,
  maxLsn,
  type ServerReport,
  type SourceAddress,
  type SourceReport,
  type SourceSpec,
  standbySlotName,
  type TimelineHistory,
} from '@understudy/core/cluster';
import type { ObservedSourceCluster } from '@understudy/core/failover';
import {
  type Connection,
  ConnectionCache,
  dropSlot,
  HOT_STANDBY_DEFAULTS,
  maintainSourceSlot,
  observeSource,
  type PostgresServer,
  type SourceRequirements,
  sourceEndpoint,
  toSourceFault,
} from '../../postgres/index.ts';

/** The standby leader (the member that streams from the source) observes often, to measure the lag and to notice a failover in the source. The other members only check that they could take over from the leader. */
const OBSERVE_INTERVAL_MS = { leader: 500, other: 5000 };
const QUERY_TIMEOUT_MS = 2000;
/** Slots on servers that this cluster does not stream from must be advanced explicitly. */
const SLOTS_INTERVAL_MS = 10_000;
/** The check for a shutdown checkpoint needs a restartpoint, which can take a long time on a large server. */
const SHUTDOWN_CHECK_TIMEOUT_MS = 60_000;
const SHUTDOWN_CHECK_INTERVAL_MS = 1000;

/** After a promotion, the agent tries for this long to drop its slots on the former source. */
const SLOT_CLEANUP_TIMEOUT_MS = 86_400_000;

/** Whether the last local WAL record was a shutdown checkpoint when the WAL ended at `lsn`. */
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
  | { readonly kind: 'seen'; readonly systemId: string; readonly server: ObservedSourceCluster['servers'][number] }
  | { readonly kind: 'fault'; readonly fault: ObservedSourceCluster['faults'][number] };

/**
 * Polls the source's servers over one persistent connection each, and remembers the furthest position seen. No method
 * blocks the caller.
 */
export class SourceMonitor {
  readonly #self: MemberId;
  readonly #server: PostgresServer;
  readonly #now: () => number;
  readonly #onChange: () => void;
  readonly #log: (line: string) => void;
  readonly #connections = new Map<string, ConnectionCache>();
  readonly #histories = new Map<string, Map<number, TimelineHistory>>();
  #source: SourceSpec | null = null;
  #slot = '';
  /** The source that was followed before the promotion, and its servers that may still have this cluster's slot. */
  #formerSource: {
    readonly source: SourceSpec;
    readonly hosts: readonly SourceAddress[];
    readonly atMs: number;
    readonly triedAtMs: number;
  } | null = null;
  #facts: ObservedSourceCluster | null = null;
  #observedAtMs: number | null = null;
  #lastStartAtMs = Number.NEGATIVE_INFINITY;
  #isObserving = false;
  #slotsAtMs = Number.NEGATIVE_INFINITY;
  #newest: { readonly timeline: number; readonly lsn: Lsn; readonly atMs: number } | null = null;
  #shutdown: ShutdownCheck = NOT_CHECKED;
  #primaryAtMs: number | null = null;

  constructor(
    self: MemberId,
    server: PostgresServer,
    now: () => number,
    onChange: () => void,
    log: (line: string) => void,
  ) {
    this.#self = self;
    this.#server = server;
    this.#now = now;
    this.#onChange = onChange;
    this.#log = log;
  }

  /** The latest observation, or null before the first. */
  get facts(): ObservedSourceCluster | null {
    return this.#facts;
  }

  /** Returns the part of the member's report about the source, or null if this is not a standby cluster. */
  buildReport(server: ServerReport): SourceReport | null {
    if (this.#source === null) return null;
    const now = this.#now();
    const newest = this.#newest;
    const { lsn, isShutdownRecord } = this.#shutdown;
    return {
      servers: (this.#facts?.servers ?? []).map(({ host, port, role, timeline, lsn }) => ({
        host,
        port,
        role,
        timeline,
        lsn,
      })),
      faults: this.#facts?.faults ?? [],
      ageMs: this.#observedAtMs === null ? null : Math.round(now - this.#observedAtMs),
      newest: newest && { timeline: newest.timeline, lsn: newest.lsn, ageMs: Math.round(now - newest.atMs) },
      primarySeenMs: this.#primaryAtMs === null ? null : Math.round(now - this.#primaryAtMs),
      // A result for an earlier end of WAL does not apply to the current one.
      endsWithShutdown: lsn !== null && lsn === durableLsn(server) ? isShutdownRecord : null,
    };
  }

  /** Must be called in every iteration of the agent's loop. Starts an observation if one is due. */
  runIfDue(state: ClusterState, report: ServerReport): void {
    if (!state.standby) {
      if (this.#source !== null) this.#stopFollowing(this.#source);
      this.#dropFormerSlots();
      return;
    }
    this.#formerSource = null;
    this.#source = state.standby.source;
    this.#slot = standbySlotName(state.name);
    const isLeader = (state.rule?.primary ?? state.proposal?.by) === this.#self;
    const intervalMs = isLeader ? OBSERVE_INTERVAL_MS.leader : OBSERVE_INTERVAL_MS.other;
    if (this.#isObserving || this.#now() - this.#lastStartAtMs < intervalMs) return;
    this.#isObserving = true;
    this.#lastStartAtMs = this.#now();
    void this.#observeAll(state, state.standby.source, report, isLeader)
      .catch((error: Error) => this.#log(`the source could not be checked: ${error.message}`))
      .finally(() => {
        this.#isObserving = false;
        this.#onChange();
      });
  }

  async #observeAll(state: ClusterState, source: SourceSpec, report: ServerReport, isLeader: boolean): Promise<void> {
    const atMs = this.#now();
    const members = Object.values(state.members);
    const outcomes = await Promise.all(
      source.hosts.map(async (address): Promise<ObservationResult> => {
        if (members.some(({ host, port }) => host === address.host && port === address.port))
          return {
            kind: 'fault',
            fault: { ...address, code: 'in-this-cluster', why: 'it is a member of this cluster' },
          };
        return await this.#observeServer(source, address, this.#requirements(state, report));
      }),
    );
    if (this.#source === null) return;
    const seen = outcomes.flatMap(outcome => (outcome.kind === 'seen' ? [outcome] : []));
    const systemId = seen[0]?.systemId ?? null;
    this.#facts = {
      systemId,
      // Keep only the servers that have the same system identifier as the first one. This matters only until the cluster has a system identifier, which is then required of every server.
      servers: seen.filter(each => each.systemId === systemId).map(({ server }) => server),
      faults: outcomes.flatMap(outcome => (outcome.kind === 'fault' ? [outcome.fault] : [])),
    };
    this.#observedAtMs = atMs;
    this.#updateNewestPosition(atMs);
    if (this.#facts.servers.some(({ role }) => role === 'primary')) this.#primaryAtMs = atMs;
    this.#checkForShutdownRecord(report);
    if (isLeader && report.kind === 'replica') await this.#maintainSlots(source, report);
  }

  #requirements(state: ClusterState, report: ServerReport): SourceRequirements {
    const { provider, settings } = this.#server.spec;
    const localLimits = Object.fromEntries(
      Object.entries(HOT_STANDBY_DEFAULTS).map(([name, value]) => [name, Number(settings.operator[name] ?? value)]),
    );
    return {
      systemId: state.systemId,
      major: provider.version.major,
      limits: report.kind === 'absent' ? localLimits : null,
      slot: this.#slot,
    };
  }

  async #observeServer(
    source: SourceSpec,
    address: SourceAddress,
    requirements: SourceRequirements,
  ): Promise<ObservationResult> {
    const name = formatSourceAddress(address);
    let histories = this.#histories.get(name);
    if (!histories) this.#histories.set(name, (histories = new Map()));
    const known = histories;
    try {
      return {
        kind: 'seen',
        ...(await this.#withConnection(source, address, connection =>
          observeSource(connection, address, requirements, known),
        )),
      };
    } catch (error) {
      return { kind: 'fault', fault: toSourceFault(address, error) };
    }
  }

  /**
   * Runs `use` on the persistent connection. That connection may have broken unnoticed, so a failure is retried once on
   * a new one.
   */
  async #withConnection<T>(
    source: SourceSpec,
    address: SourceAddress,
    use: (connection: Connection) => Promise<T>,
  ): Promise<T> {
    const name = formatSourceAddress(address);
    let connections = this.#connections.get(name);
    if (!connections) this.#connections.set(name, (connections = new ConnectionCache()));
    const endpoint = sourceEndpoint(this.#server.spec, source, address);
    const wasOpen = connections.isOpen;
    try {
      return await connections.use(endpoint, 'kept', QUERY_TIMEOUT_MS, use);
    } catch (error) {
      if (!wasOpen) throw error;
      return await connections.use(endpoint, 'fresh', QUERY_TIMEOUT_MS, use);
    }
  }

  #updateNewestPosition(atMs: number): void {
    for (const { timeline, lsn } of this.#facts?.servers ?? []) {
      const known = this.#newest;
      const isNewer = !known || timeline > known.timeline || (timeline === known.timeline && lsn >= known.lsn);
      if (isNewer) this.#newest = { timeline, lsn, atMs };
    }
  }

  /**
   * Checks in the background whether the local WAL ends with a shutdown checkpoint. This runs only while no primary of
   * the source responds, because it needs a restartpoint, which can be slow.
   */
  #checkForShutdownRecord(report: ServerReport): void {
    const hasPrimary = this.#facts?.servers.some(({ role }) => role === 'primary');
    const localLsn = durableLsn(report);
    if (hasPrimary || localLsn === null || this.#shutdown.lsn === localLsn) return;
    if (this.#shutdown.isRunning || this.#now() - this.#shutdown.checkedAtMs < SHUTDOWN_CHECK_INTERVAL_MS) return;
    this.#shutdown = { isShutdownRecord: null, lsn: null, checkedAtMs: this.#now(), isRunning: true };
    const record = (isShutdownRecord: boolean | null): void => {
      // An inconclusive check is repeated.
      this.#shutdown = {
        ...this.#shutdown,
        isShutdownRecord,
        lsn: isShutdownRecord === null ? null : localLsn,
        isRunning: false,
      };
      this.#onChange();
    };
    this.#server.endsWithShutdown(SHUTDOWN_CHECK_TIMEOUT_MS).then(record, () => record(null));
  }

  async #maintainSlots(source: SourceSpec, report: Extract<ServerReport, { kind: 'replica' }>): Promise<void> {
    const servers = this.#facts?.servers ?? [];
    const isMissing = servers.some(({ slotLsn }) => slotLsn === null);
    if (!isMissing && this.#now() - this.#slotsAtMs < SLOTS_INTERVAL_MS) return;
    this.#slotsAtMs = this.#now();
    const localLsn = durableLsn(report);
    await Promise.all(
      servers.map(address =>
        this.#withConnection(source, address, connection => maintainSourceSlot(connection, this.#slot, localLsn)).catch(
          (error: Error) => this.#log(`the slot ${this.#slot} on ${formatSourceAddress(address)}: ${error.message}`),
        ),
      ),
    );
  }

  /** Resets the state when the cluster is no longer a standby. */
  #stopFollowing(source: SourceSpec): void {
    this.#formerSource = { source, hosts: source.hosts, atMs: this.#now(), triedAtMs: Number.NEGATIVE_INFINITY };
    this.#source = null;
    this.#facts = null;
    this.#observedAtMs = null;
    this.#newest = null;
    this.#shutdown = NOT_CHECKED;
    this.#primaryAtMs = null;
  }

  /**
   * Drops this cluster's slots on the former source, where they would retain WAL. Its servers may be down for a while,
   * so each is retried until it responds.
   */
  #dropFormerSlots(): void {
    const former = this.#formerSource;
    if (former === null || this.#isObserving || this.#now() - former.triedAtMs < SLOTS_INTERVAL_MS) return;
    this.#formerSource = { ...former, triedAtMs: this.#now() };
    this.#isObserving = true;
    const tryDropSlot = (address: SourceAddress): Promise<SourceAddress | null> =>
      this.#withConnection(former.source, address, connection => dropSlot(connection, this.#slot)).then(
        () => null,
        () => address,
      );
    void Promise.all(former.hosts.map(tryDropSlot)).then(outcomes => {
      this.#isObserving = false;
      const hosts = outcomes.filter(address => address !== null);
      const isFinished = hosts.length === 0 || this.#now() - former.atMs > SLOT_CLEANUP_TIMEOUT_MS;
      if (this.#formerSource !== null) this.#formerSource = isFinished ? null : { ...this.#formerSource, hosts };
      if (!isFinished) return;
      for (const connection of this.#connections.values()) connection.closeAll();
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
