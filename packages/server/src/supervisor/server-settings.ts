// Applies reloaded PostgreSQL settings to the agents on this machine.

import type { EventDraft, PostgresSettings, Settings } from '@understudy/core/cluster';
import { draft, type MemberProcess } from './member-process.ts';

export interface ServerSettingsPorts {
  /** Throws if PostgreSQL would reject the settings. */
  readonly check: (settings: Settings) => Promise<void>;
  readonly members: () => readonly MemberProcess[];
  readonly onEvent: (event: EventDraft) => void;
}

/** Tracks the PostgreSQL settings of this machine's servers and reloads them. */
export class ServerSettings {
  readonly #ports: ServerSettingsPorts;
  #current: PostgresSettings;
  #last: Promise<void> = Promise.resolve();

  constructor(current: PostgresSettings, ports: ServerSettingsPorts) {
    this.#current = current;
    this.#ports = ports;
  }

  get current(): PostgresSettings {
    return this.#current;
  }

  /** Sends changed settings to the agents. Reloads run one at a time, and invalid settings are reported as an event. */
  reload(load: () => Settings): Promise<void> {
    this.#last = this.#last
      .then(() => this.#reload(load()))
      .catch((error: Error) => this.#ports.onEvent(draft('decision', null, `PostgreSQL keeps its previous settings: ${error.message}`)));
    return this.#last;
  }

  async #reload(settings: Settings): Promise<void> {
    const names = changedNames(this.#current, settings.postgres);
    if (names.length === 0) return;
    await this.#ports.check(settings);
    this.#current = settings.postgres;
    for (const member of this.#ports.members()) member.useSettings(settings.postgres);
    const message = `PostgreSQL gets changed settings: ${names.join(', ')}. \`understudy status\` shows which of them need a restart.`;
    this.#ports.onEvent(draft('settings-reloaded', null, message));
  }
}

function changedNames(before: PostgresSettings, after: PostgresSettings): readonly string[] {
  return [...new Set([...Object.keys(before), ...Object.keys(after)])].filter(name => before[name] !== after[name]).sort();
}
