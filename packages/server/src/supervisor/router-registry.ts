// Tracks the routers of a multi-machine cluster. Each router publishes its report as a notice: a short-lived message
// that the store delivers to all machines.

import { isDeepStrictEqual } from 'node:util';
import { isMemberId, type Software, type SoftwareList } from '@understudy/core/cluster';
import { formatAddress, type RouterTraffic, sumTrafficMetrics } from '@understudy/core/routing';
import type { PeerAddress } from '@understudy/proxy/options';
import type { TopicMessage } from '@understudy/store/etcd';
import type { ProcessSettings, RouterStatus } from '../api/types.ts';
import { type CheckedRouterReport, parseRouterHeartbeat, parseRouterReport } from './proxy-messages.ts';

/** The notice topic under which routers publish their reports. */
export const ROUTERS_TOPIC = 'routers';
/** The topic of the small, frequent messages by which a router shows that it runs. */
export const HEARTBEATS_TOPIC = 'heartbeats';
/**
 * The notice topic under which each machine publishes its events, so that every member can add them to its own event
 * log.
 */
export const EVENTS_TOPIC = 'news';

/** A router's report. `isReportDue` says when it is published. */
export interface RouterReport {
  readonly host: string;
  readonly port: number;
  /** The router's own address, if `host` is an advertised name, which may be that of a load balancer. */
  readonly ownHost?: string | undefined;
  /**
   * The ID of the last switchover for which this router has drained, or null if there was none. A router has drained
   * once none of its clients has an open transaction on the primary.
   */
  readonly drained: string | null;
  readonly status: RouterStatus;
  /** True once the proxy has been asked to stop. */
  readonly isStopping?: boolean;
  /** Why the proxy's use of etcd is insecure, unless its file allows that. */
  readonly etcdExposure?: string;
  readonly software?: Software;
  readonly settings?: ProcessSettings;
  /** The number of the newest generation of secrets in the router's secrets file. */
  readonly secretsGeneration: number;
}

/** etcd keeps every write until its next compaction, so a router's statistics may cost only this much. */
export const STATISTICS_BYTES_PER_SECOND = 1500;

/** A change of the router's state is due at once. A change of its statistics waits until the budget allows it. */
export function isReportDue(report: RouterReport, stored: RouterReport | null, storedAgoMs: number): boolean {
  if (stored === null) return true;
  const toState = ({ status: { outages, expiringCertificate, full, traffic }, ...rest }: RouterReport) => [
    [rest, outages, expiringCertificate, !traffic, traffic?.outageReads?.state],
    // These raise alarms. The texts of their causes may change often, and are left out.
    [traffic?.stallingReplicas, traffic?.exhaustedServers, !traffic?.unreadableCatalogs, !full],
    [traffic?.unreachableServers, traffic?.unusableReplicas].map(causes => Object.keys(causes ?? {})),
  ];
  if (!isDeepStrictEqual(toState(report), toState(stored))) return true;
  const budgetBytes = (storedAgoMs / 1000) * STATISTICS_BYTES_PER_SECOND;
  return JSON.stringify(report).length <= budgetBytes && !isDeepStrictEqual(report, stored);
}

/** The latest report of each live router. */
export class RouterRegistry {
  readonly #reports = new Map<string, CheckedRouterReport>();
  /** The routers whose last report, even an expired one, said that they were stopping. */
  readonly #stopped = new Set<string>();
  /** The values of `#messageCount` at each router's first report, and at its last later report or heartbeat. */
  readonly #seen = new Map<string, { readonly firstReport: number; lastUpdate: number }>();
  #messageCount = 0;

  onTopicMessage({ from, content }: TopicMessage): void {
    if (content === null) {
      this.#reports.delete(from);
      this.#seen.delete(from);
      return;
    }
    const seen = this.#seen.get(from);
    if (seen) seen.lastUpdate = ++this.#messageCount;
    else this.#seen.set(from, { firstReport: ++this.#messageCount, lastUpdate: 0 });
    const report = parseRouterReport(content);
    this.#reports.set(from, report);
    if (report.isStopping) this.#stopped.add(from);
    else this.#stopped.delete(from);
  }

  onHeartbeat({ from, content }: TopicMessage): void {
    const [report, seen] = [this.#reports.get(from), this.#seen.get(from)];
    if (!report || !seen || content === null) return;
    seen.lastUpdate = ++this.#messageCount;
    this.#reports.set(from, { ...report, status: { ...report.status, ...parseRouterHeartbeat(content) } });
  }

  /** Returns true if the router `name` has reported again since the first report of `other`. */
  hasRunBeside(name: string, other: string): boolean {
    const [own, others] = [this.#seen.get(name), this.#seen.get(other)];
    return own !== undefined && others !== undefined && own.lastUpdate > others.firstReport;
  }

  get running(): readonly string[] {
    return [...this.#reports.keys()].filter(name => isMemberId(name) && !this.#stopped.has(name));
  }

  get stopped(): readonly string[] {
    return [...this.#stopped];
  }

  /** Forgets the stopped routers that have exited. */
  forgetStopped(): void {
    for (const name of this.#stopped) if (!this.#reports.has(name)) this.#stopped.delete(name);
  }

  get statuses(): readonly (readonly [name: string, status: RouterStatus])[] {
    return [...this.#reports].map(([name, { status }]) => [name, status]);
  }

  /** Returns true if every router has drained for this switchover, or if there are no routers. */
  haveAllDrained(switchoverId: string): boolean {
    return [...this.#reports.values()].every(({ drained }) => drained === switchoverId);
  }

  get etcdExposures(): readonly (readonly [name: string, why: string])[] {
    return [...this.#reports].flatMap(([name, { etcdExposure: why }]) => (why ? [[name, why] as const] : []));
  }

  get software(): SoftwareList {
    return [...this.#reports].map(([name, { software }]) => [name, software]);
  }

  /** A proxy that is stopping applies no more changes, and is left out. */
  get settings(): readonly (readonly [name: string, settings: ProcessSettings])[] {
    return [...this.#reports].flatMap(([name, { settings, isStopping }]) =>
      settings && !isStopping ? [[name, settings] as const] : [],
    );
  }

  get secretsGenerations(): ReadonlyMap<string, number> {
    return new Map([...this.#reports].map(([name, report]) => [name, report.secretsGeneration]));
  }

  /**
   * Returns the address to use in connection strings, or null if there is no router. A router on `ownHost` comes first,
   * because the report of a lost machine's router outlives that machine by some seconds. Otherwise the names decide.
   */
  chooseAddress(ownHost: string): { readonly host: string; readonly port: number } | null {
    const addresses = [...this.#reports.keys()].toSorted().flatMap(name => this.#reports.get(name)!.address ?? []);
    return addresses.find(({ host }) => host === ownHost) ?? addresses[0] ?? null;
  }

  /** Returns the addresses at which the router `name` reaches each other router. A member gives null. */
  listPeers(name: string | null): readonly PeerAddress[] {
    const advertised = [...this.#reports.values()].map(({ address }) => address && formatAddress(address));
    return [...this.#reports].flatMap(([other, { address, ownHost }]) => {
      if (other === name || address === null) return [];
      const isShared = advertised.filter(each => each === formatAddress(address)).length > 1;
      return { name: other, host: (isShared && ownHost) || address.host, port: address.port };
    });
  }

  /** The statistics of all routers, summed. */
  get status(): RouterStatus {
    const reads: Record<string, number> = {};
    let traffic: RouterTraffic | undefined;
    const sum = { clients: 0, writes: 0, held: 0 };
    for (const { status } of this.#reports.values()) {
      for (const [member, count] of Object.entries(status.reads)) reads[member] = (reads[member] ?? 0) + count;
      sum.clients += status.clients;
      sum.writes += status.writes;
      sum.held += status.held;
      if (status.traffic) traffic = traffic === undefined ? status.traffic : sumTrafficMetrics(traffic, status.traffic);
    }
    const outages = [...this.#reports].flatMap(([name, { status }]) =>
      (status.outages ?? []).map(text => `On ${name}: ${text}`),
    );
    const expiringCertificate = [...this.#reports.values()]
      .map(({ status }) => status.expiringCertificate)
      .find(Boolean);
    return {
      ...sum,
      reads,
      pid: null,
      ...(expiringCertificate && { expiringCertificate }),
      ...(outages.length > 0 ? { outages } : {}),
      ...(traffic ? { traffic } : {}),
    };
  }
}
