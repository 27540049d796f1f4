// Applies reloaded settings and certificates to a running proxy.

import type { Settings, UnsavedEvent } from '@understudy/core/cluster';
import type { ProxyOptions } from '@understudy/proxy/options';
import type { BackendTlsCredentials } from '@understudy/router';
import { loadRouterTls } from '../cluster-dir/tls.ts';
import { describeSettingsDiff, diffSettings } from '../settings/changes.ts';
import type { ReloadCause } from '../settings/reloads.ts';
import { createUnsavedEvent } from './processes/member-process.ts';
import type { ProxyProcess } from './processes/proxy-process.ts';
import { buildProxyOptions } from './proxy-options.ts';

export interface RouterSettingsReloaderOptions {
  /** The settings currently in effect. */
  readonly settings: Settings;
  readonly port: number;
  readonly routerPassword: string;
  readonly tlsDirectory: string;
  /**
   * Reads the certificates for connecting to the servers; called at every reload. Returns null for unencrypted
   * connections.
   */
  readonly serverTls: () => Promise<BackendTlsCredentials | null>;
  readonly onEvent: (event: UnsavedEvent) => void;
}

/** Tracks the settings of a running router and reloads them. */
export class RouterSettingsReloader {
  /** Why the last reload failed, or null. */
  problem: string | null = null;
  readonly #options: RouterSettingsReloaderOptions;
  #settings: Settings;
  #reloadQueue: Promise<void> = Promise.resolve();

  constructor(options: RouterSettingsReloaderOptions) {
    this.#options = options;
    this.#settings = options.settings;
  }

  /**
   * Applies the settings that can change at runtime. Reloads run one at a time. If the new settings are invalid, the
   * router keeps the old ones and a warning event is emitted.
   */
  reload(proxy: ProxyProcess, readSettings: () => Promise<Settings>, cause: ReloadCause): Promise<void> {
    this.#reloadQueue = this.#reloadQueue
      .then(async () => {
        await this.#reload(proxy, await readSettings(), cause);
        this.problem = null;
      })
      .catch((error: Error) => {
        this.problem = `The router keeps its previous settings: ${error.message}`;
        this.#options.onEvent(createUnsavedEvent('router-warning', null, this.problem));
      });
    return this.#reloadQueue;
  }

  /** Reads the certificate files. Throws if a certificate and its key do not match, as during their renewal. */
  async readCertificates(
    settings: Settings = this.#settings,
  ): Promise<Pick<ProxyOptions, 'tls'> & { readonly serverTls: BackendTlsCredentials | null }> {
    const tls = await loadRouterTls(settings, this.#options.tlsDirectory, Date.now());
    const serverTls = await this.#options.serverTls();
    return { tls, serverTls };
  }

  async #reload(proxy: ProxyProcess, settings: Settings, cause: ReloadCause): Promise<void> {
    const { port, routerPassword, onEvent } = this.#options;
    const description = describeSettingsDiff(diffSettings(this.#settings, settings));
    // A file change that leaves the settings the same needs no reload. SIGHUP always reloads, because the contents of
    // the certificate files may have changed.
    if (description === null && cause === 'file') return;
    const { tls, serverTls } = await this.readCertificates(settings);
    proxy.reload(buildProxyOptions(settings, port, routerPassword, tls, serverTls));
    this.#settings = settings;
    onEvent(
      createUnsavedEvent(
        'settings-reloaded',
        null,
        description ?? 'The router has reloaded its settings and certificates.',
      ),
    );
  }
}
