// Applies reloaded settings and certificates to a running proxy.

import type { EventDraft, Settings } from '@understudy/core/cluster';
import { describeChange, settingsChange } from '../settings/changes.ts';
import type { ReloadCause } from '../settings/reloads.ts';
import { draft } from './member-process.ts';
import { proxyOptions } from './proxy-options.ts';
import type { ProxyProcess } from './proxy-process.ts';
import type { ServerTls } from '@understudy/router/servers/server-tls';
import { tlsMaterial } from './tls.ts';

export interface RouterSettingsRequest {
  /** The settings currently in effect. */
  readonly settings: Settings;
  readonly port: number;
  readonly routerPassword: string;
  readonly tlsDirectory: string;
  /** Reads the certificates for connecting to the servers; called at every reload. Returns null for unencrypted connections. */
  readonly serverTls: () => ServerTls | null;
  readonly onEvent: (event: EventDraft) => void;
}

/** Tracks the settings of a running router and reloads them. */
export class RouterSettings {
  readonly #request: RouterSettingsRequest;
  #settings: Settings;
  #last: Promise<void> = Promise.resolve();

  constructor(request: RouterSettingsRequest) {
    this.#request = request;
    this.#settings = request.settings;
  }

  /** Applies the settings that can change at runtime. Reloads run one at a time, and invalid settings are reported as an event. */
  reload(proxy: ProxyProcess, load: () => Settings, cause: ReloadCause): Promise<void> {
    this.#last = this.#last
      .then(() => this.#reload(proxy, load(), cause))
      .catch((error: Error) =>
        this.#request.onEvent(draft('router-warning', null, `The router keeps its previous settings: ${error.message}`)),
      );
    return this.#last;
  }

  async #reload(proxy: ProxyProcess, settings: Settings, cause: ReloadCause): Promise<void> {
    const { port, routerPassword, tlsDirectory, serverTls, onEvent } = this.#request;
    const told = describeChange(settingsChange(this.#settings, settings));
    // SIGHUP reloads even unchanged settings, because the certificate files that they name may have changed.
    if (told === null && cause === 'file') return;
    proxy.reload(proxyOptions(settings, port, routerPassword, await tlsMaterial(settings, tlsDirectory, Date.now()), serverTls()));
    this.#settings = settings;
    onEvent(draft('settings-reloaded', null, told ?? 'The router has reloaded its settings and certificates.'));
  }
}
