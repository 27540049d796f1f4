// Runs the router, in the same way for `understudy up`, for the proxy of a cluster and for external servers. The
// service keeps the proxy's process running, and keeps its settings, certificates and passwords in step with their
// files.

import { isDeepStrictEqual } from 'node:util';
import type { Settings, UnsavedEvent } from '@understudy/core/cluster';
import { SerialQueue } from '@understudy/os';
import type { ProxyOptions } from '@understudy/proxy/options';
import { loadRouterTls } from '../cluster-dir/tls.ts';
import { describeSettingsDiff, diffSettings } from '../settings/changes.ts';
import type { ReloadCause } from '../settings/reloads.ts';
import { createUnsavedEvent } from './processes/member-process.ts';
import { ProxyProcess, type ProxyProcessOptions } from './processes/proxy-process.ts';
import { buildProxyOptions, type ServerAccess } from './proxy-options.ts';
import { withWorkerCount } from './worker-count.ts';

/** All files are read this often, because no notification announces a change behind a link, as in a mounted Secret. */
const POLL_INTERVAL_MS = 3000;

/** Says where a router finds its servers and how it logs in to them. */
export interface RouterSource extends Pick<ProxyProcessOptions, 'topology' | 'logDirectory' | 'onEvent' | 'onDrained'> {
  /**
   * The hosts of the servers and of etcd, which may share this machine's cores. With null, one worker is the default.
   */
  readonly serverHosts: readonly string[] | null;
  /** The first result of `readAccess`, if the source has it already. A pipe can be read only once. */
  readonly access?: ServerAccess;
  /** Reads the current passwords and certificates for the servers. */
  readAccess(): Promise<ServerAccess>;
}

export interface RouterServiceOptions extends Pick<ProxyProcessOptions, 'listenFd'> {
  readonly source: RouterSource;
  readonly settings: Settings;
  /** Reads the settings again. */
  readSettings(): Promise<Settings>;
  /** The address to bind, which may differ from the settings, as when their port was taken. */
  readonly host: string;
  readonly port: number;
  /** The directory for a generated certificate. */
  readonly tlsDirectory: string;
}

/** Everything that the service has read from files. */
interface RouterConfig extends Pick<ProxyOptions, 'tls'> {
  readonly settings: Settings;
  readonly access: ServerAccess;
}

export class RouterService {
  readonly process: ProxyProcess;
  /** Says why the files are not in force, or is null. */
  problem: string | null = null;
  readonly #options: RouterServiceOptions;
  readonly #reloads = new SerialQueue();
  readonly #pollTimer: NodeJS.Timeout;
  #config: RouterConfig;

  private constructor(options: RouterServiceOptions, config: RouterConfig, proxy: ProxyOptions) {
    this.#options = options;
    this.#config = config;
    this.process = new ProxyProcess({ ...options.source, listenFd: options.listenFd, proxy });
    const poll = (): void => void this.reload('file').then(() => this.#pollTimer.refresh());
    this.#pollTimer = setTimeout(poll, POLL_INTERVAL_MS).unref();
  }

  /** Starts the proxy's process, without waiting until it listens. Throws `bad-certificate` or `bad-config`. */
  static async start(options: RouterServiceOptions): Promise<RouterService> {
    const { source, settings, host, port, tlsDirectory } = options;
    const tls = await loadRouterTls(settings, tlsDirectory, Date.now());
    const access = source.access ?? (await source.readAccess());
    const proxy = { ...buildProxyOptions(settings, tls, access), host, port };
    const withWorkers = source.serverHosts === null ? proxy : await withWorkerCount(proxy, source.serverHosts);
    return new RouterService(options, { settings, tls, access }, withWorkers);
  }

  get config(): RouterConfig {
    return this.#config;
  }

  /** Applies what has changed, and reports the result as an event. No client is disconnected. Never rejects. */
  reload(cause: ReloadCause): Promise<void> {
    return this.#reloads.run(async () => {
      const errors: Error[] = [];
      const config = await this.#read(errors);
      try {
        if (!isDeepStrictEqual(config, this.#config) || (cause === 'signal' && errors.length === 0))
          this.#apply(config);
      } catch (error) {
        errors.push(error as Error);
      }
      const problem = errors[0] ? `The router keeps its previous settings: ${errors[0].message}` : null;
      if (problem !== null && (problem !== this.problem || cause === 'signal')) this.#emit('router-warning', problem);
      this.problem = problem;
    });
  }

  /** Stops the router, and gives its clients `drainMs` to finish their work. */
  stop(drainMs: number): Promise<void> {
    clearTimeout(this.#pollTimer);
    return this.process.stop(drainMs);
  }

  /**
   * Keeps each part that cannot be read, so that a typo in the settings holds up no renewed certificate or password.
   */
  async #read(errors: Error[]): Promise<RouterConfig> {
    const { source, readSettings, tlsDirectory } = this.#options;
    const withTls = async (settings: Settings) => ({
      settings,
      tls: await loadRouterTls(settings, tlsDirectory, Date.now()),
    });
    const record = (error: Error): undefined => void errors.push(error);
    const forClients =
      (await readSettings().then(withTls).catch(record)) ?? (await withTls(this.#config.settings).catch(record));
    return { ...this.#config, ...forClients, access: (await source.readAccess().catch(record)) ?? this.#config.access };
  }

  #apply(config: RouterConfig): void {
    const { settings, tls, access } = config;
    const description = describeSettingsDiff(diffSettings(this.#config.settings, settings));
    const concernsRouter = description !== null || isDeepStrictEqual(settings, this.#config.settings);
    this.process.reload(buildProxyOptions(settings, tls, access));
    this.#config = config;
    if (concernsRouter)
      this.#emit('settings-reloaded', description ?? 'The router has reloaded its settings and certificates.');
  }

  #emit(kind: UnsavedEvent['kind'], message: string): void {
    this.#options.source.onEvent(createUnsavedEvent(kind, null, message));
  }
}
