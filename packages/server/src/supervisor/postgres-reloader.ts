// Applies reloaded PostgreSQL settings to the agents on this machine.

import { listChangedSettings, type PostgresSettings, type Settings, type UnsavedEvent } from '@understudy/core/cluster';
import { createUnsavedEvent, type MemberProcess } from './processes/member-process.ts';

export interface PostgresSettingsReloaderDeps {
  /** Throws if PostgreSQL would reject the settings. */
  readonly validatePostgresSettings: (settings: Settings) => Promise<void>;
  readonly members: () => readonly MemberProcess[];
  readonly onEvent: (event: UnsavedEvent) => void;
}

/** Tracks the PostgreSQL settings of this machine's servers and reloads them. */
export class PostgresSettingsReloader {
  /** Why the last reload failed, or null. */
  problem: string | null = null;
  readonly #deps: PostgresSettingsReloaderDeps;
  #current: PostgresSettings;
  #reloadQueue: Promise<void> = Promise.resolve();

  constructor(current: PostgresSettings, deps: PostgresSettingsReloaderDeps) {
    this.#current = current;
    this.#deps = deps;
  }

  get current(): PostgresSettings {
    return this.#current;
  }

  /** Sends changed settings to the agents. Reloads run one at a time, and invalid settings are reported as an event. */
  reload(readSettings: () => Promise<Settings>): Promise<void> {
    this.#reloadQueue = this.#reloadQueue
      .then(async () => {
        await this.#applyIfChanged(await readSettings());
        this.problem = null;
      })
      .catch((error: Error) => {
        this.problem = `PostgreSQL keeps its previous settings: ${error.message}`;
        this.#deps.onEvent(createUnsavedEvent('action-failed', null, this.problem));
      });
    return this.#reloadQueue;
  }

  async #applyIfChanged(settings: Settings): Promise<void> {
    const names = listChangedSettings(this.#current, settings.postgres);
    if (names.length === 0) return;
    await this.#deps.validatePostgresSettings(settings);
    this.#current = settings.postgres;
    for (const member of this.#deps.members()) member.setSettings(settings.postgres);
    const message = `Changed PostgreSQL settings from the configuration file are being applied: ${names.join(', ')}. \`understudy status\` shows which of them need a restart of PostgreSQL (\`understudy cluster restart\`).`;
    this.#deps.onEvent(createUnsavedEvent('settings-reloaded', null, message));
  }
}
