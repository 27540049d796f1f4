// Makes a proxy for external servers observable: serves its HTTP API, and logs its alarms and its share of reads on
// replicas.

import { randomBytes } from 'node:crypto';
import type { Settings } from '@understudy/core/cluster';
import { type Address, formatAddress, summarizeReads } from '@understudy/core/routing';
import type { ProxyStats } from '@understudy/proxy';
import type { ProxyOptions } from '@understudy/proxy/options';
import { createExternalProxyApi, type ExternalProxyFacade } from '../api/external-proxy.ts';
import { serveApi } from '../api/serve.ts';
import { registerProxy } from '../cluster-dir/running-proxies.ts';
import type { ServiceContext } from './member-service.ts';

const SHARE_INTERVAL_MS = 20_000;
/** After the first line, the share is logged only when it has moved this far. */
const SHARE_CHANGE = 0.25;

/** The part of the proxy's configuration that the monitor needs. */
interface MonitorConfig {
  readonly settings: Settings;
  readonly router: ProxyOptions['router'];
  readonly passwords: Readonly<Record<string, string>> | null;
  readonly token: string | null;
  readonly cwd: string;
}

const toConnectable = ({ host, port }: Address): string =>
  formatAddress({ host: host === '0.0.0.0' ? '127.0.0.1' : host === '::' ? '::1' : host, port });

export class ExternalProxyMonitor implements ExternalProxyFacade {
  readonly token: string;
  stats: ProxyStats | null = null;
  listening: string | null = null;
  readonly #config: MonitorConfig;
  readonly #hasTls: boolean;
  readonly #log: ServiceContext['log'];
  readonly #cleanups: (() => unknown)[] = [];
  #loggedShare: number | null = null;

  private constructor(config: MonitorConfig, hasTls: boolean, log: ServiceContext['log']) {
    this.token = config.token ?? randomBytes(32).toString('hex');
    this.#config = config;
    this.#hasTls = hasTls;
    this.#log = log;
  }

  /** `hasTls` is true if the proxy offers TLS to its clients. Throws `port-taken`. */
  static async start(
    config: MonitorConfig,
    hasTls: boolean,
    { log, version }: ServiceContext,
  ): Promise<ExternalProxyMonitor> {
    const monitor = new ExternalProxyMonitor(config, hasTls, log);
    const { httpHost: host, httpPort: port, httpReads: reads } = config.settings;
    const api = await serveApi(
      createExternalProxyApi(monitor, { host, reads, version }),
      { host, port },
      null,
      monitor,
    );
    const url = `http://${toConnectable(api)}`;
    const unregister = await registerProxy({ pid: process.pid, cwd: config.cwd, url, token: monitor.token }).catch(
      (error: Error) => log.warn(`\`understudy status\` will need --url: ${error.message}`),
    );
    const timer = setInterval(() => monitor.#logShare(), SHARE_INTERVAL_MS).unref();
    monitor.#cleanups.push(
      () => clearInterval(timer),
      () => unregister?.(),
      () => api.close(),
    );
    log.info(`Health checks and metrics are at ${url}. For the status: understudy status --url ${url}`);
    return monitor;
  }

  /** The URL is for the router's own role, unless the users file leaves that out. */
  url(): string {
    const { router, passwords, settings } = this.#config;
    const isListed = passwords === null || Object.hasOwn(passwords, router.user);
    const login = (isListed ? undefined : Object.entries(passwords)[0]) ?? [router.user, router.password];
    const address = toConnectable(settings);
    // The certificate need not name the loopback address.
    const query = this.#hasTls ? '?sslmode=no-verify' : '';
    return `postgresql://${login.map(encodeURIComponent).join(':')}@${address}/${encodeURIComponent(router.database)}${query}`;
  }

  /** Null means that the proxy accepts no more clients. */
  onListening(address: Address | null): void {
    this.listening = address && formatAddress(address);
  }

  onStats(stats: ProxyStats): void {
    const [before, after] = [this.stats, stats].map(each => each?.externalCluster?.alarms ?? []);
    const isIn = (alarms: typeof before, code: string, member: string): boolean =>
      alarms!.some(each => each.code === code && each.member === member);
    // The startup checks have reported the first alarms, but a log reader who looks for warnings must find them too.
    for (const { code, member, message } of after!) if (!isIn(before, code, member)) this.#log.warn(message);
    for (const { code, member } of before!)
      if (!isIn(after, code, member)) this.#log.info(`The alarm ${code}${member && ` for ${member}`} has ended.`);
    this.stats = stats;
  }

  #logShare(): void {
    if (this.stats === null) return;
    const { replicaShare: share, onReplicas, onPrimary, reasons } = summarizeReads(this.stats.readRoutes);
    if (share === null || (this.#loggedShare !== null && Math.abs(share - this.#loggedShare) < SHARE_CHANGE)) return;
    this.#loggedShare = share;
    const why = reasons[0] ? ` The most common reason for the primary: ${reasons[0].description}.` : '';
    this.#log.info(
      `Replicas answered ${onReplicas} of ${onReplicas + onPrimary} reads in the last minute (${Math.floor(share * 100)} %).${why}`,
    );
  }

  async stop(): Promise<void> {
    for (const cleanup of this.#cleanups) await cleanup();
  }
}
