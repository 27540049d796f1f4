// Runs the router, in the same way for `understudy up`, for the proxy of a cluster and for external servers. The
// service keeps the proxy's process running, and keeps its settings, certificates and passwords in step with their
// files.

import { isDeepStrictEqual } from 'node:util';
import { type ClusterState, type Settings, type UnsavedEvent, withSettings } from '@understudy/core/cluster';
import { getDefaultConnectionLimit } from '@understudy/core/routing';
import { SerialQueue } from '@understudy/os';
import { type ProxyOptions, resolveWorkerCount } from '@understudy/proxy/options';
import type { StoreWithCurrentState } from '@understudy/store';
import type { ProcessSettings } from '../api/types.ts';
import { loadRouterTls } from '../cluster-dir/tls.ts';
import {
  describeSettingsChange,
  type ProcessSettingsInputs,
  reportProcessSettings,
  resolveSettings,
} from '../settings/changes.ts';
import type { SourcedSettings } from '../settings/load.ts';
import type { ReloadCause } from '../settings/reloads.ts';
import { withSharedSettings } from '../settings/shared.ts';
import { createUnsavedEvent } from './processes/member-process.ts';
import { ProxyProcess, type ProxyProcessOptions } from './processes/proxy-process.ts';
import { type ProviderFiles, readProviderFiles } from './provider-files.ts';
import { buildProxyOptions, type ServerAccess } from './proxy-options.ts';
import { describeWorkerMismatch, withWorkerCount } from './worker-count.ts';

/** All files are read this often, because no notification announces a change behind a link, as in a mounted Secret. */
const POLL_INTERVAL_MS = 3000;

/** Says where a router finds its servers and how it logs in to them. */
export interface RouterSource extends Pick<ProxyProcessOptions, 'topology' | 'logDirectory' | 'onEvent' | 'onDrained'> {
  /**
   * The hosts of the servers and of etcd, which may share this machine's cores. With null, one worker is the default.
   */
  readonly serverHosts: readonly string[] | null;
  /** Holds the settings that `config set` has made. External servers have none. */
  readonly store?: StoreWithCurrentState;
  /** Replaces the default of `proxy.maxServerConnections`, which external servers may have no room for. */
  getDefaultConnectionLimit?(): number;
  /** The first result of `readAccess`, if the source has it already. A pipe can be read only once. */
  readonly access?: ServerAccess;
  /** Reads the current passwords and certificates for the servers. */
  readAccess(): Promise<ServerAccess>;
}

export interface RouterServiceOptions
  extends Pick<ProxyProcessOptions, 'listenFd' | 'onObstacle'>,
    Pick<ProcessSettingsInputs, 'started' | 'actual'> {
  readonly source: RouterSource;
  readonly name?: ProxyOptions['name'];
  /** Reads the settings again. */
  readSettings(): Promise<SourcedSettings>;
  /** The address to bind, which may differ from the settings, as when their port was taken. */
  readonly host: string;
  readonly port: number;
  /** The directory for a generated certificate. */
  readonly tlsDirectory: string;
}

/** Everything that the service has read from files and from the cluster state. */
interface RouterConfig extends Pick<ProxyOptions, 'tls'> {
  /** The settings in force, which follow from `current` and `state`. */
  readonly settings: Settings;
  readonly current: SourcedSettings;
  readonly state: ClusterState | null;
  readonly access: ServerAccess;
  readonly providerFiles: ProviderFiles;
}

const toOptions = ({ settings, tls, access, providerFiles }: RouterConfig): ProxyOptions => ({
  ...buildProxyOptions(settings, tls, access),
  ...providerFiles,
});

function withDefaultConnectionLimit(loaded: SourcedSettings, limit: number | undefined): SourcedSettings {
  const key = 'proxy.maxServerConnections';
  if (limit === undefined || loaded.sources.has(key)) return loaded;
  return { ...loaded, settings: withSettings(loaded.settings, [[key, limit]]) };
}

/** Returns the limit that follows from `max_connections`, or undefined if the operator has not set that. */
function findConnectionLimit({ settings }: SourcedSettings, state: ClusterState | null): number | undefined {
  const allowed = Number(state?.postgres?.values['max_connections'] ?? settings.postgres['max_connections']);
  return allowed > 0 ? getDefaultConnectionLimit(allowed) : undefined;
}

async function resolveConfig(
  { source, started, tlsDirectory }: RouterServiceOptions,
  loaded: SourcedSettings,
): Promise<Omit<RouterConfig, 'access' | 'providerFiles'>> {
  const state = source.store?.current.state ?? null;
  const current = withDefaultConnectionLimit(
    loaded,
    source.getDefaultConnectionLimit?.() ?? findConnectionLimit(loaded, state),
  );
  const settings = resolveSettings(started.settings, current.settings, state);
  return { settings, current, state, tls: await loadRouterTls(settings, tlsDirectory, Date.now()) };
}

export class RouterService {
  readonly process: ProxyProcess;
  /** The settings that the proxy's process has applied. */
  report: ProcessSettings;
  readonly #stopWatching: (() => void) | undefined;
  readonly #options: RouterServiceOptions;
  readonly #reloads = new SerialQueue();
  readonly #pollTimer: NodeJS.Timeout;
  readonly #workerCount: number;
  #config: RouterConfig;

  private constructor(options: RouterServiceOptions, config: RouterConfig, proxy: ProxyOptions) {
    this.#options = options;
    this.#config = config;
    this.#workerCount = resolveWorkerCount(proxy);
    this.process = new ProxyProcess({
      ...options.source,
      listenFd: options.listenFd,
      onObstacle: options.onObstacle,
      proxy,
    });
    const poll = (): void => void this.reload('file').then(() => this.#pollTimer.refresh());
    this.#pollTimer = setTimeout(poll, POLL_INTERVAL_MS).unref();
    this.report = this.#buildReport(null);
    this.#stopWatching = options.source.store?.watch({
      onState: ({ state }) => {
        if (state.settings?.version !== this.#config.state?.settings?.version) void this.reload('file');
      },
      onReport: () => undefined,
    });
  }

  /** Starts the proxy's process, without waiting until it listens. Throws `bad-certificate` or `bad-config`. */
  static async start(options: RouterServiceOptions): Promise<RouterService> {
    const { source, started, name = null, host, port } = options;
    const forClients = await resolveConfig(options, started);
    const access = source.access ?? (await source.readAccess());
    const config = { ...forClients, access, providerFiles: await readProviderFiles(forClients.settings) };
    const proxy = { ...toOptions(config), name, host, port };
    return new RouterService(options, config, await withWorkerCount(proxy, source.serverHosts));
  }

  get config(): RouterConfig {
    return this.#config;
  }

  /** What the router has made of its settings, such as the number of workers that it has started. */
  get actual(): NonNullable<ProcessSettingsInputs['actual']> {
    const isCountSet = this.#config.settings.proxy.workers !== null;
    return { ...this.#options.actual, ...(isCountSet && { 'proxy.workers': this.#workerCount }) };
  }

  /** Applies what has changed, and reports the result as an event. No client is disconnected. Never rejects. */
  reload(cause: ReloadCause): Promise<void> {
    return this.#reloads.run(async () => {
      const errors: Error[] = [];
      const config = await this.#read(errors);
      await this.#apply(config, cause === 'signal' && errors.length === 0).catch(error => errors.push(error));
      const problem = errors[0]
        ? `The router keeps its previous settings: ${errors[0].message}`
        : describeWorkerMismatch(this.#workerCount, config.settings.proxy);
      if (problem !== null && (problem !== this.report.problem || cause === 'signal'))
        this.#emit('router-warning', problem);
      this.report = this.#buildReport(problem);
    });
  }

  /** Stops the router, and gives its clients `drainMs` to finish their work. */
  stop(drainMs: number): Promise<void> {
    clearTimeout(this.#pollTimer);
    this.#stopWatching?.();
    return this.process.stop(drainMs);
  }

  /**
   * Keeps each part that cannot be read, so that a typo in the settings holds up no renewed certificate or password.
   */
  async #read(errors: Error[]): Promise<RouterConfig> {
    const { source, readSettings } = this.#options;
    const withTls = (current: SourcedSettings) => resolveConfig(this.#options, current);
    const record = (error: Error): undefined => void errors.push(error);
    const forClients =
      (await readSettings().then(withTls).catch(record)) ?? (await withTls(this.#config.current).catch(record));
    const config = { ...this.#config, ...forClients };
    return {
      ...config,
      access: (await source.readAccess().catch(record)) ?? config.access,
      providerFiles: (await readProviderFiles(config.settings).catch(record)) ?? config.providerFiles,
    };
  }

  async #apply(config: RouterConfig, isForced: boolean): Promise<void> {
    const toWanted = ({ current, state }: RouterConfig) => withSharedSettings(current.settings, state?.settings);
    const options = toOptions(config);
    const needsReload = isForced || !isDeepStrictEqual(options, toOptions(this.#config));
    const description = describeSettingsChange(toWanted(this.#config), toWanted(config));
    this.#config = config;
    if (needsReload) await this.process.reload(options);
    if (needsReload || description !== null)
      this.#emit('settings-reloaded', description ?? 'The router has reloaded its settings and certificates.');
  }

  #buildReport(problem: string | null): ProcessSettings {
    return reportProcessSettings({ ...this.#options, ...this.#config, actual: this.actual, role: 'routers', problem });
  }

  #emit(kind: UnsavedEvent['kind'], message: string): void {
    this.#options.source.onEvent(createUnsavedEvent(kind, null, message));
  }
}
