// Gives the router settings (`SET understudy.…`) the transactional behaviour of PostgreSQL's own settings. Backends
// never see these settings, so the router applies the rules itself.

import type { RouterSetting, SessionEffect, Statement } from '@understudy/core/sql';
import { applyRouterSetting, type RouterSettings } from './router-settings.ts';

type Setting = Exclude<RouterSetting, { readonly name: 'token' }>;

/** The router settings inside an open transaction. */
interface Scope {
  /** The values that remain after a commit. */
  readonly session: RouterSettings;
  /** The values in effect now, including SET LOCAL. */
  readonly current: RouterSettings;
}

/**
 * A session's router settings, following the rules in guc.c: SET is undone when its transaction or savepoint is rolled
 * back, and SET LOCAL ends with the transaction.
 */
export class SettingScopes {
  readonly #defaults: RouterSettings;
  #session: RouterSettings;
  /** The values inside the open transaction. Null if it has not changed a router setting. `#sessionValues` keeps the values from before the transaction until it commits. */
  #open: Scope | null = null;
  #failed = false;
  #savepoints: { readonly name: string; readonly scope: Scope }[] = [];

  constructor(defaults: RouterSettings) {
    this.#defaults = defaults;
    this.#session = defaults;
  }

  /** True if the session still has its initial router settings. */
  get isUnchanged(): boolean {
    return this.current === this.#defaults;
  }

  get current(): RouterSettings {
    return this.#open?.current ?? this.#session;
  }

  /**
   * Applies SET or RESET, outside or inside a transaction block. As in PostgreSQL, SET LOCAL outside a block has no
   * effect.
   */
  set(setting: Setting, scope: 'session' | 'transaction', where: 'outside' | 'inside'): void {
    const withSetting = (routerSettings: RouterSettings): RouterSettings =>
      applyRouterSetting(routerSettings, setting, this.#defaults);
    if (where === 'outside') {
      if (scope === 'session') this.#session = withSetting(this.#session);
      return;
    }
    const before = this.#open ?? { session: this.#session, current: this.#session };
    this.#open = {
      session: scope === 'session' ? withSetting(before.session) : before.session,
      current: withSetting(before.current),
    };
  }

  /** Applies executed statements that may end a transaction, use savepoints or reset settings. `failed` means that one of them failed, and `isInTransaction` that a transaction block is open afterwards. */
  applyStatements(statements: readonly Statement[], failed: boolean, open: boolean): void {
    if (failed) this.#failed = true;
    else {
      for (const statement of statements) {
        if (statement.kind === 'transaction') this.#applyTransactionControl(statement.control);
        else if (statement.kind === 'session') this.#applyReset(statement.effect);
      }
    }
    // If no transaction block is open now, end the scope here. This covers implicit transactions and failures, which have no COMMIT or ROLLBACK statement.
    if (!open) this.#endTransaction(this.#failed ? 'rollback' : 'commit');
  }

  #applyTransactionControl(control: Extract<Statement, { readonly kind: 'transaction' }>['control']): void {
    switch (control.kind) {
      case 'commit':
        // COMMIT of a failed transaction rolls it back.
        return this.#endTransaction(this.#failed ? 'rollback' : 'commit');
      case 'rollback':
        return this.#endTransaction('rollback');
      case 'prepare-transaction':
        return this.#endTransaction('commit');
      case 'savepoint':
        this.#savepoints.push({
          name: control.name,
          scope: this.#open ?? { session: this.#session, current: this.#session },
        });
        return;
      case 'release': {
        const at = this.#savepoints.findLastIndex(({ name }) => name === control.name);
        if (at >= 0) this.#savepoints.length = at;
        return;
      }
      case 'rollback-to': {
        const at = this.#savepoints.findLastIndex(({ name }) => name === control.name);
        this.#failed = false;
        const savepoint = this.#savepoints[at];
        if (savepoint === undefined) return;
        this.#open = savepoint.scope;
        this.#savepoints.length = at + 1;
        return;
      }
      default:
        return;
    }
  }

  #endTransaction(outcome: 'commit' | 'rollback'): void {
    if (outcome === 'commit' && this.#open !== null) this.#session = this.#open.session;
    this.#open = null;
    this.#failed = false;
    this.#savepoints = [];
  }

  #applyReset(effect: SessionEffect): void {
    if (effect.kind === 'reset-all') this.#open = { session: this.#defaults, current: this.#defaults };
    // DISCARD ALL commits by itself.
    else if (effect.kind === 'discard' && effect.target === 'all') this.#session = this.#defaults;
  }
}
