// Maintains the topology of an externally managed cluster as reports from its servers arrive. A server is known by its
// run (`SERVER_RUN_QUERY`), because an address may lead to several servers, or to another one than a moment ago.

import type { Lsn } from '../../cluster/lsn.ts';
import { formatAddress } from '../address.ts';
import type { PrimaryState, RoutableServer, Topology } from '../topology.ts';
import {
  choosePrimary,
  type DiscoveredServer,
  findDeposingTimeline,
  findReplicaObstacle,
  findSettledPrimary,
  type Incumbent,
  isSameCluster,
  type PrimaryChoice,
} from './choose-roles.ts';
import { continuesHistory, detectExternalRestart } from './external-restart.ts';
import { describeExternalCluster, type ExternalClusterStatus } from './external-status.ts';
import type { MemberAddress } from './patroni.ts';
import { listMissingFunctions, type ServerRoleReport, type TimedReport } from './role-query.ts';
import { beginUpstreamCheck, reviseTimelineCheck, reviseUpstreamCheck, type UpstreamCheck } from './upstream-check.ts';

/** The runs that new connections to an address have reached, each with the IP address that the name resolved to. */
export type ReachedServers = ReadonlyMap<string, string | null>;

interface KnownServer extends TimedReport {
  readonly run: string;
  report: ServerRoleReport;
  id: string;
  /** By configured address, the IP address at which the server was reached. */
  readonly routes: Map<string, string | null>;
  /** Since when the surveys have not reached the server. */
  missedSinceMs?: number | undefined;
  upstream: UpstreamCheck;
  /** Set while the server is a replica that may already be on the incumbent's newer timeline. */
  timelineCheck?: UpstreamCheck | undefined;
  /** When the server was first seen to accept writes, or Infinity. */
  readonly writableSinceMs: number;
  /** The next transaction ID when it was last seen as a replica. After a promotion it assigns none below. */
  readonly nextXidAsReplica: string | undefined;
}

interface KnownAddress {
  readonly key: string;
  readonly address: MemberAddress;
  /** The most servers that the address has led to at once. */
  maxServers: number;
  /** The IP addresses that the last survey has reached, and the times of their last changes, newest first. */
  resolution?: { readonly ips: string; readonly changesMs: readonly number[] };
  /** The timeline of the last rival at the address. A rival that restarts is recognized by this. */
  rivalTimeline: number | null;
  /** Why the last connection has failed, or null. */
  failure: { readonly reason: string; readonly isRefusal: boolean } | null;
}

const NO_ANSWER_YET = 'no server has answered yet';

/** The topology before any server has been queried. */
export const TOPOLOGY_BEFORE_DISCOVERY: Topology = {
  term: 0,
  primary: { kind: 'absent', reason: NO_ANSWER_YET },
  replicas: [],
  history: [],
};

/** The number of runs that are remembered as rivals or as former primaries. */
const MAX_REMEMBERED_RUNS = 100;
/** The result of `findSettledPrimary` counts after this time, because a name may alternate while it moves. */
const SETTLE_MS = 5_000;
/** A name has left a replica if it has resolved to other IP addresses for this long. */
const MOVED_NAME_MS = 20_000;
/** A name that changes this often within this time balances the load, and gets the same time to return. */
const ROTATION = { changes: 5, ms: 300_000 };

/**
 * Holds what is known about the servers and addresses, and the topology inferred from that. The caller polls the
 * servers, opens new connections to see where each address leads, and passes in the results. Each change that matters
 * to routing replaces `topology`. No primary is chosen before {@link finishStartup}.
 */
export class TopologyDiscovery {
  readonly #servers: Map<string, KnownServer> = new Map();
  #addresses: Map<string, KnownAddress> = new Map();
  readonly #rivalRuns: Set<string> = new Set();
  readonly #retiredRuns: Set<string> = new Set();
  #incumbent:
    | (Incumbent &
        TimedReport & {
          readonly writerAddresses: Set<string>;
          readonly server: RoutableServer;
          readonly firstLsn: Lsn | null;
        })
    | null = null;
  #deposingTimeline: number | null = null;
  /** True if the incumbent still answers on an open connection, but its last address leads to a deposed primary. */
  #isIncumbentDisplaced = false;
  #settling: { readonly run: string; readonly sinceMs: number } | null = null;
  /** The time of the latest report. */
  #nowMs = 0;
  #isStarting = true;
  #topology: Topology = TOPOLOGY_BEFORE_DISCOVERY;

  get topology(): Topology {
    return this.#topology;
  }

  /** The number of known servers that accept writes. */
  get writableCount(): number {
    return [...this.#servers.values()].filter(({ report }) => report.role === 'primary').length;
  }

  /** True while further reports may soon show that a new replica follows the primary. */
  get hasPendingReplica(): boolean {
    return this.#listServers().some(server => this.#isPending(server));
  }

  #isPending({ report, upstream }: DiscoveredServer): boolean {
    return report.role === 'replica' && upstream === 'pending' && this.#incumbent !== null;
  }

  /** Returns how to connect to a server, or null if it is unreachable or no address leads to it. */
  findServer(run: string): RoutableServer | null {
    const server = this.#servers.get(run);
    return server ? this.#toRoutableServer(server) : null;
  }

  /** Returns the runs that an address is known to lead to. */
  listRunsAt(address: string): readonly string[] {
    return this.#listServersAt(address).map(({ run }) => run);
  }

  #listServersAt(address: string): KnownServer[] {
    return [...this.#servers.values()].filter(({ routes }) => routes.has(address));
  }

  /** Returns the addresses that lead to a server, in the configured order. */
  #listAddressesOf({ routes }: KnownServer): KnownAddress[] {
    return [...this.#addresses.values()].filter(({ key }) => routes.has(key));
  }

  /**
   * Returns the known servers that further connections to the address should reach. A name may resolve to each of
   * several replicas for a while, so a replica is expected only at its own IP address.
   */
  listUnreached(address: string, reached: ReachedServers): readonly string[] {
    const ips = new Set(reached.values());
    return this.#listServersAt(address)
      .filter(
        ({ report, routes }) => report.role === 'primary' || routes.size > 1 || ips.has(routes.get(address) ?? null),
      )
      .flatMap(({ run }) => (reached.has(run) ? [] : run));
  }

  /** Replaces the list of addresses. */
  setAddresses(addresses: readonly MemberAddress[]): void {
    const previous = this.#addresses;
    this.#addresses = new Map(
      addresses.map(address => {
        const key = formatAddress(address);
        return [key, { maxServers: 1, rivalTimeline: null, failure: null, ...previous.get(key), key, address }];
      }),
    );
    for (const key of previous.keys())
      if (!this.#addresses.has(key)) for (const server of this.#listServersAt(key)) this.#removeRoute(server, key);
    this.#update();
  }

  /** Call this when every address has had its chance to answer, so that a second writable server is known. */
  finishStartup(): void {
    this.#isStarting = false;
    this.#update();
  }

  /** Records that a new connection to `address` has reached a server. */
  recordSighting(address: string, run: string, ip: string | null, timed: TimedReport): void {
    const known = this.#addresses.get(address);
    if (known === undefined) return;
    known.failure = null;
    if (run === this.#incumbent?.run) this.#isIncumbentDisplaced = false;
    const server = this.#servers.get(run) ?? {
      ...timed,
      run,
      id: this.#chooseId(address, run),
      routes: new Map(),
      upstream: beginUpstreamCheck(timed.answeredAtMs),
      writableSinceMs: Number.POSITIVE_INFINITY,
      nextXidAsReplica: undefined,
    };
    if (!server.routes.has(address)) server.routes.set(address, ip);
    this.#servers.set(run, server);
    this.recordReport(run, timed);
  }

  /** Records that a new connection to `address` has failed. A refusal is a failure that waiting will not end. */
  recordFailure(address: string, reason: string, isRefusal = false): void {
    const known = this.#addresses.get(address);
    if (known !== undefined) known.failure = { reason, isRefusal };
    this.#update();
  }

  /** Records that enough new connections were made to conclude that the address leads to no other servers. */
  recordSurvey(address: string, reached: ReachedServers): void {
    const known = this.#addresses.get(address);
    if (known === undefined) return;
    const ips = [...new Set(reached.values())].sort().join();
    const changesMs = [this.#nowMs, ...(known.resolution?.changesMs ?? [])].slice(0, ROTATION.changes);
    if (known.resolution?.ips !== ips) known.resolution = { ips, changesMs };
    const rotates = this.#nowMs - (known.resolution.changesMs[ROTATION.changes - 1] ?? -Infinity) < ROTATION.ms;
    const unreached = this.listUnreached(address, reached);
    for (const server of this.#listServersAt(address)) {
      const { run } = server;
      server.missedSinceMs = reached.has(run) ? undefined : (server.missedSinceMs ?? this.#nowMs);
      const missedMs = this.#nowMs - (server.missedSinceMs ?? this.#nowMs);
      if (!unreached.includes(run) && missedMs < (rotates ? ROTATION.ms : MOVED_NAME_MS)) continue;
      if (this.#isDisplacedBy(server, reached)) this.#isIncumbentDisplaced = true;
      else this.#removeRoute(server, address);
    }
    known.maxServers = Math.max(known.maxServers, reached.size);
    const servers = this.#listServersAt(address);
    if (servers.length > 0 && servers.every(({ report }) => report.role === 'replica')) known.rivalTimeline = null;
    // `routing.roleReplicas` names a replica by its address.
    const only = servers.length === 1 && known.maxServers === 1 ? servers[0] : undefined;
    if (only?.report.role === 'replica' && only.id.startsWith(`${address}#`) && this.#chooseId(address, '') === address)
      only.id = address;
    if (this.#incumbent !== null && reached.has(this.#incumbent.run)) {
      if (this.#isWriterAddress(known, this.#incumbent.run)) this.#incumbent.writerAddresses.add(address);
      else this.#incumbent.writerAddresses.delete(address);
    }
    this.#update();
  }

  #isDisplacedBy({ run, routes, report }: KnownServer, reached: ReachedServers): boolean {
    const isDeposed = (other?: ServerRoleReport): boolean =>
      other?.role === 'primary' && other.timeline < report.timeline && isSameCluster(other, report);
    const isLastRoute = run === this.#incumbent?.run && routes.size === 1;
    return isLastRoute && [...reached.keys()].some(each => isDeposed(this.#servers.get(each)?.report));
  }

  /** Records a known server's report, or null if the server is unreachable. */
  recordReport(run: string, timed: TimedReport | null): void {
    const server = this.#servers.get(run);
    if (server === undefined || (timed !== null && timed.askedAtMs < server.askedAtMs)) return;
    if (timed === null) this.#servers.delete(run);
    else {
      this.#nowMs = Math.max(this.#nowMs, timed.answeredAtMs);
      // A running server only moves to newer timelines, but a replica that is not streaming may report an older one.
      const report = {
        ...server.report,
        ...timed.report,
        timeline: Math.max(timed.report.timeline, server.report.timeline),
      };
      const isWritable = report.role === 'primary';
      this.#servers.set(run, {
        ...server,
        ...timed,
        report,
        writableSinceMs: isWritable ? Math.min(server.writableSinceMs, timed.answeredAtMs) : server.writableSinceMs,
        nextXidAsReplica: isWritable ? server.nextXidAsReplica : report.nextXid,
      });
      if (isWritable) this.#compareWithEarlierReports(run, timed.askedAtMs);
    }
    this.#update();
  }

  /** Draws the conclusions from a server that still accepted writes after the other servers had reported. */
  #compareWithEarlierReports(run: string, askedAtMs: number): void {
    const incumbent = this.#incumbent;
    const isIncumbent = run === incumbent?.run;
    for (const [otherRun, other] of this.#servers) {
      if (otherRun === run) continue;
      if (other.writableSinceMs < askedAtMs && (isIncumbent || this.#topology.primary.kind === 'absent')) {
        remember(this.#rivalRuns, otherRun);
        if (otherRun !== incumbent?.run)
          for (const known of this.#listAddressesOf(other)) known.rivalTimeline = other.report.timeline;
      }
      if (other.report.role !== 'replica' || other.answeredAtMs >= askedAtMs) continue;
      if (isIncumbent) for (const address of other.routes.keys()) incumbent.writerAddresses.delete(address);
    }
  }

  #isWriterAddress({ key, maxServers, rivalTimeline }: KnownAddress, primaryRun: string): boolean {
    const hasRival = rivalTimeline !== null && rivalTimeline >= this.#servers.get(primaryRun)!.report.timeline;
    return maxServers === 1 && !hasRival && this.listRunsAt(key).every(run => run === primaryRun);
  }

  #removeRoute({ run, routes }: KnownServer, address: string): void {
    routes.delete(address);
    if (routes.size === 0) this.#servers.delete(run);
  }

  /** A server is named after the address at which it was found. Further servers there get `#2`, `#3` and so on. */
  #chooseId(address: string, run: string): string {
    const taken = new Set([...this.#servers.values()].map(({ id }) => id));
    if (run === this.#incumbent?.run && !taken.has(this.#incumbent.id)) return this.#incumbent.id;
    let id = address;
    for (let n = 2; taken.has(id); n++) id = `${address}#${n}`;
    return id;
  }

  #listServers(): (DiscoveredServer & { readonly known: KnownServer })[] {
    const inAddressOrder = new Set([...this.#addresses.keys()].flatMap(key => this.#listServersAt(key)));
    return [...inAddressOrder].map(known => {
      const { run, id, report, upstream } = known;
      const addresses = this.#listAddressesOf(known);
      return {
        known,
        run,
        id,
        addresses: addresses.map(({ key }) => key),
        isLeader: addresses.some(({ address }) => address.isLeader),
        withoutReads: addresses.some(({ address }) => address.withoutReads),
        report,
        upstream: upstream.kind,
        isRival: this.#rivalRuns.has(run) || addresses.some(({ rivalTimeline }) => rivalTimeline === report.timeline),
        isRetired: this.#retiredRuns.has(run),
      };
    });
  }

  #toRoutableServer({ run, id, routes, report }: KnownServer): RoutableServer {
    // The address with the fewest servers needs the fewest attempts.
    const [{ address, maxServers }, ip] = [...routes]
      .map(([key, each]) => [this.#addresses.get(key)!, each] as const)
      .reduce((best, next) => (next[0].maxServers < best[0].maxServers ? next : best));
    return {
      id,
      host: address.host,
      port: address.port,
      identity: { run, ip, serversAtAddress: maxServers },
      timeline: report.timeline,
      weight: 100,
      zone: null,
      ...(listMissingFunctions(report).length > 0 ? { refusesPositions: true } : {}),
    };
  }

  #choosePrimary(): PrimaryChoice {
    if (this.#isStarting) return { server: null, reason: NO_ANSWER_YET };
    const [servers, incumbent] = [this.#listServers(), this.#incumbent];
    if (incumbent !== null && this.#isIncumbentDisplaced && this.#servers.has(incumbent.run))
      return {
        server: null,
        reason: `the address of ${incumbent.id} now leads to a former primary, but both accept writes`,
      };
    const silentCount = [...this.#addresses.keys()].filter(address => this.listRunsAt(address).length === 0).length;
    const succession = { timeline: this.#deposingTimeline, silentCount };
    const choice = choosePrimary(servers, incumbent, succession);
    const server = choice.server === null ? findSettledPrimary(servers, incumbent, succession) : null;
    if (server?.run !== this.#settling?.run) this.#settling = server && { run: server.run, sinceMs: this.#nowMs };
    if (server === null || this.#nowMs - this.#settling!.sinceMs < SETTLE_MS) return choice;
    this.#deposingTimeline = null;
    return { server };
  }

  /** Discards every conclusion about the servers, and keeps only their reports and addresses. */
  #forgetConclusions(): void {
    this.#rivalRuns.clear();
    for (const [key, { address, failure }] of this.#addresses) {
      const maxServers = Math.max(1, this.listRunsAt(key).length);
      this.#addresses.set(key, { key, address, failure, maxServers, rivalTimeline: null });
    }
    for (const server of this.#servers.values()) {
      server.upstream = beginUpstreamCheck(this.#nowMs);
      server.id = '';
    }
    for (const { known, addresses } of this.#listServers()) known.id = this.#chooseId(addresses[0]!, '');
  }

  #update(): void {
    const previous = this.#incumbent;
    const wasDeposed = this.#deposingTimeline !== null;
    this.#deposingTimeline = previous && findDeposingTimeline(this.#listServers(), previous, this.#deposingTimeline);
    const choice = this.#choosePrimary();
    const next = choice.server && this.#servers.get(choice.server.run)!;
    const isNewTerm = next !== null && next.run !== previous?.run;
    let { externalRestart, generation = 0 } = this.#topology;
    if (isNewTerm && previous !== null) {
      externalRestart = detectExternalRestart(this.#topology.term, previous, next);
      if (!continuesHistory(previous, next, next.nextXidAsReplica !== undefined)) {
        generation += 1;
        this.#forgetConclusions();
      }
    }
    if (next !== null) this.#makeIncumbent(next);
    this.#reviseUpstreamChecks();
    const servers = this.#listServers();
    const replicas = servers.filter(
      server =>
        !server.withoutReads &&
        server.report.role === 'replica' &&
        findReplicaObstacle(server, servers, this.#incumbent) === null &&
        !this.#isPending(server),
    );
    const firstOpenXid = next?.nextXidAsReplica;
    const topology: Topology = {
      // A new term also ends the statements that still run on a deposed primary.
      term: this.#topology.term + Number(isNewTerm || (!wasDeposed && this.#deposingTimeline !== null)),
      primary: this.#toPrimaryState(choice),
      replicas: replicas.map(({ known }) => this.#toRoutableServer(known)),
      history: [],
      ...(generation > 0 && { generation }),
      ...(this.#incumbent?.firstLsn ? { maxForkLsn: this.#incumbent.firstLsn } : {}),
      ...(externalRestart && { externalRestart }),
      ...(firstOpenXid === undefined ? {} : { firstOpenXid }),
      ...(replicas.some(({ report }) => !report.hasFeedback) ? { exportObstacle: 'no-standby-feedback' } : {}),
    };
    if (getTopologyComparisonKey(topology) !== getTopologyComparisonKey(this.#topology)) this.#topology = topology;
  }

  #reviseUpstreamChecks(): void {
    const run = this.#incumbent?.run ?? '';
    const primary = this.#servers.get(run);
    if (primary === undefined) return;
    const replicas = [...this.#servers.values()].filter(({ report }) => report.role === 'replica');
    const senders = [primary, ...replicas].reduce(
      (sum, { report }) => sum + (report.senderCount ?? Number.POSITIVE_INFINITY),
      0,
    );
    const hasUnknownSender = replicas.filter(({ report }) => report.receiverPid !== null).length > senders;
    const { timeline } = primary.report;
    for (const server of replicas) {
      const { report, askedAtMs, timelineCheck = beginUpstreamCheck(askedAtMs) } = server;
      server.upstream = reviseUpstreamCheck(server.upstream, server, primary, run, hasUnknownSender);
      const mayHaveJoined = !report.isTimelineExact && report.timeline > 0 && report.timeline < timeline;
      server.timelineCheck =
        mayHaveJoined && !hasUnknownSender && askedAtMs > primary.writableSinceMs
          ? reviseTimelineCheck(timelineCheck, server, primary, run)
          : undefined;
      if (server.timelineCheck?.kind === 'confirmed') server.report = { ...report, timeline };
    }
  }

  #makeIncumbent(primary: KnownServer): void {
    const { run, id, report, askedAtMs, answeredAtMs } = primary;
    const addresses = this.#listAddressesOf(primary);
    this.#isIncumbentDisplaced = false;
    let writerAddresses = this.#incumbent?.writerAddresses;
    if (writerAddresses === undefined || run !== this.#incumbent?.run) {
      this.#deposingTimeline = null;
      this.#rivalRuns.delete(run);
      for (const server of this.#servers.values()) server.timelineCheck = undefined;
      if (this.#incumbent !== null) remember(this.#retiredRuns, this.#incumbent.run);
      for (const address of addresses) address.rivalTimeline = null;
      writerAddresses = new Set(addresses.filter(address => this.#isWriterAddress(address, run)).map(({ key }) => key));
    }
    this.#incumbent = {
      run,
      id,
      report,
      askedAtMs,
      answeredAtMs,
      writerAddresses,
      ownAddresses: addresses.filter(({ maxServers }) => maxServers === 1).map(({ key }) => key),
      firstLsn: run === this.#incumbent?.run ? this.#incumbent.firstLsn : report.lsn,
      server: this.#toRoutableServer(primary),
    };
  }

  #toPrimaryState(choice: PrimaryChoice): PrimaryState {
    if (choice.server !== null) return { kind: 'open', server: this.#incumbent!.server };
    const unreachable = this.#listUnreachable().map(([address]) => address);
    const reason = choice.reason + (unreachable.length > 0 ? ` (${unreachable.join(', ')} cannot be reached)` : '');
    return { kind: 'absent', reason, ...(this.#incumbent === null ? {} : { last: this.#incumbent.server }) };
  }

  #listUnreachable(): (readonly [address: string, reason: string])[] {
    return [...this.#addresses].flatMap(([address, { failure }]) =>
      failure !== null && this.listRunsAt(address).length === 0 ? [[address, failure.reason] as const] : [],
    );
  }

  describe(unusableReplicas: Readonly<Record<string, string>> = {}): ExternalClusterStatus {
    return describeExternalCluster({
      unusableReplicas,
      topology: this.#topology,
      incumbent: this.#incumbent,
      servers: this.#listServers(),
      isDeposed: this.#deposingTimeline !== null,
      unreachable: this.#listUnreachable(),
      refusals: [...this.#addresses].flatMap(([address, { failure }]) =>
        failure?.isRefusal ? [[address, failure.reason] as const] : [],
      ),
    });
  }
}

function remember(runs: Set<string>, run: string): void {
  const [oldest = run] = runs;
  if (runs.add(run).size > MAX_REMEMBERED_RUNS) runs.delete(oldest);
}

/** Serializes a topology so that two topologies can be compared for equality. */
export function getTopologyComparisonKey(topology: Topology): string {
  return JSON.stringify(topology, (_key, value: unknown) => (typeof value === 'bigint' ? String(value) : value));
}
