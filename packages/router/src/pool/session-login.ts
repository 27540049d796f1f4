// Decides with which settings a session's connections log in. RESET returns to the values of the login, and code can
// run one unnoticed, so these must be the client's own: its startup settings, and the defaults that it had at its
// login.

import { mergeWithDefaults, type SettingValueMap } from '../backend/settings-set.ts';
import { derivePoolUserWithSettings, type PoolUser } from './pool-users.ts';

const NO_CONFIGURATION = { values: {}, readAtMs: 0 };

/** The login of the connections that a session has to itself. Lanes always log in as the session's plain `PoolUser`. */
export class SessionLogin {
  readonly #user: PoolUser;
  readonly #startupSettings: SettingValueMap | null;
  /** That name typically differs for each process, which would get a pool of its own, and is only a label. */
  hasApplicationName = false;
  #derived: PoolUser;
  /** The `LoginDefaults.overrides` that `#derived` includes. */
  #overrides: SettingValueMap | null = null;

  /** @param startupSettings Null for a session that runs no request yet. */
  constructor(user: PoolUser, startupSettings: SettingValueMap | null) {
    this.#user = user;
    this.#derived = user;
    this.#startupSettings = startupSettings;
  }

  addApplicationName(): void {
    this.hasApplicationName = true;
    this.#overrides = null;
  }

  /** Returns the user for the next checkout. It is the same object for as long as the login is the same. */
  getUser(): PoolUser {
    const { overrides } = this.#user.defaults;
    if (overrides === this.#overrides || this.#startupSettings === null) return this.#derived;
    this.#overrides = overrides;
    const settings = [...mergeWithDefaults(overrides, this.#startupSettings).values]
      .filter(([name]) => this.#isNeeded(name))
      .sort(([a], [b]) => (a < b ? -1 : 1));
    const user = settings.length === 0 ? this.#user : derivePoolUserWithSettings(this.#user, new Map(settings));
    if (user.signature !== this.#derived.signature) this.#derived = user;
    return this.#derived;
  }

  #isNeeded(name: string): boolean {
    const { defaults, startupParameters } = this.#user;
    if (startupParameters.has(name)) return false;
    if (name === 'application_name') return this.hasApplicationName;
    // Most drivers ask for UTF8, which is usually the default. Any other encoding is among the `startupParameters`.
    if (name === 'client_encoding')
      return defaults.overrides.values.has(name) || defaults.getValue(name, NO_CONFIGURATION) !== 'UTF8';
    return true;
  }
}
