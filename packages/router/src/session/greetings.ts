// Caches the ParameterStatus values that a new session receives, so that most logins need no backend connection.

import type { PoolUser } from '../servers/pool-users.ts';
import type { Reported } from '../servers/reported.ts';
import type { SettingsSet } from '../servers/settings-set.ts';

const MAX_KNOWN = 10_000;
interface Greeting {
  readonly parameters: Reported;
  /** When the server last loaded its configuration. A reload may change the reported values, and so invalidates the entry. */
  readonly configurationLoaded: string;
}

/** Startup parameters by user, database and startup settings. A client that logs in like an earlier one gets the same values from the cache, so clients that connect and stay idle cost the servers nothing. */
export class Greetings {
  readonly #known = new Map<string, Greeting>();

  find(user: PoolUser, settings: SettingsSet): Reported | null {
    const found = this.#known.get(keyOf(user, settings));
    return found?.configurationLoaded === user.facts.configurationLoaded ? found.parameters : null;
  }

  note(user: PoolUser, settings: SettingsSet, parameters: Reported): void {
    if (this.#known.size >= MAX_KNOWN) this.#known.delete(this.#known.keys().next().value as string);
    this.#known.set(keyOf(user, settings), { parameters, configurationLoaded: user.facts.configurationLoaded });
  }
}

const keyOf = (user: PoolUser, settings: SettingsSet): string => `${user.signature} ${settings.signature}`;
