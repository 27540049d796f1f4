// Applies reloaded PostgreSQL settings to the agents on this machine.

import type { EventDraft, PostgresSettings, Settings } from '@understudy/core/cluster';
import { createEventDraft, type MemberProcess } from './processes/member-process.ts';

export interface PostgresReloaderDeps {
  /** Throws if PostgreSQL would reject the settings. */
  readonly check: (settings: Settings) => Promise<void>;
  readonly members: () => readonly MemberProcess[];
  readonly onEvent: (event: EventDraft) => void;
}

/** Tracks the PostgreSQL settings of this machine's servers and reloads them. */
export class PostgresReloader {
  readonly #deps: PostgresReloaderDeps;
  #current: PostgresSettings;
  #queue: Promise<void> = Promise.resolve();

  constructor(current: PostgresSettings, deps: PostgresReloaderDeps) {
    this.#current = current;
    this.#deps = deps;
  }

  get current(): PostgresSettings {
    return this.#current;
  }

  /** Sends changed settings to the agents. Reloads run one at a time, and invalid settings are reported as an event. */
  reload(load: () => Settings): Promise<void> {
    this.#queue = this.#queue
      .then(() => this.#reload(load()))
      .catch((error: Error) =>
        this.#deps.onEvent(
          createEventDraft('decision', null, `PostgreSQL keeps its previous settings: ${error.message}`),
        ),
      );
    return this.#queue;
  }

  async #reload(settings: Settings): Promise<void> {
    const names = changedNames(this.#current, settings.postgres);
    if (names.length === 0) return;
    await this.#deps.check(settings);
    this.#current = settings.postgres;
    for (const member of this.#deps.members()) member.setSettings(settings.postgres);
    const message = `PostgreSQL gets changed settings: ${names.join(', ')}. \`understudy status\` shows which of them need a restart.`;
    this.#deps.onEvent(createEventDraft('settings-reloaded', null, message));
  }
}

function changedNames(before: PostgresSettings, after: PostgresSettings): readonly string[] {
  return [...new Set([...Object.keys(before), ...Object.keys(after)])]
    .filter(name => before[name] !== after[name])
    .sort();
}
