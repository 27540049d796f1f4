// Gives the router settings (`SET understudy.…`) the transactional behaviour of PostgreSQL's own settings. Backends
// never see these settings, so the router applies the rules itself.

import type { RouterSetting, SessionEffect, Statement } from '@understudy/sql';
import { applyRouterSetting, type RouterSettings } from './router-settings.ts';

type Setting = Exclude<RouterSetting, { readonly name: 'token' }>;

/** The router settings inside an open transaction. */
interface TransactionScope {
  /** The values that remain after a commit. */
  readonly session: RouterSettings;
  /** The values in effect now, including SET LOCAL. */
  readonly current: RouterSettings;
}

/**
 * A session's router settings, following the rules in guc.c: SET is undone when its transaction or savepoint is rolled
 * back, and SET LOCAL ends with the transaction.
 */
export class RouterSettingScopes {
  readonly #defaults: RouterSettings;
  #sessionValues: RouterSettings;
  /**
   * The values inside the open transaction. Null if the transaction has not changed a router setting. Until the commit,
   * `#sessionValues` keeps the values from before the transaction.
   */
  #transactionScope: TransactionScope | null = null;
  #hasTransactionFailed = false;
  readonly #onChange: ((current: RouterSettings) => void) | undefined;
  #savepoints: { readonly name: string; readonly scope: TransactionScope }[] = [];

  /** `onChange` is called whenever {@link current} may have changed. */
  constructor(defaults: RouterSettings, onChange?: (current: RouterSettings) => void) {
    this.#onChange = onChange;
    this.#defaults = defaults;
    this.#sessionValues = defaults;
  }

  get hasSavepoints(): boolean {
    return this.#savepoints.length > 0;
  }

  get current(): RouterSettings {
    return this.#transactionScope?.current ?? this.#sessionValues;
  }

  /**
   * Applies SET or RESET, outside or inside a transaction block. As in PostgreSQL, SET LOCAL outside a block has no
   * effect.
   */
  set(setting: Setting, scope: 'session' | 'transaction', transactionBlock: 'outside' | 'inside'): void {
    this.#update(settings => applyRouterSetting(settings, setting, this.#defaults), scope, transactionBlock);
  }

  /** Applies SET … FROM CURRENT, like {@link set}. */
  setFromCurrent(
    name: Setting['name'],
    scope: 'session' | 'transaction',
    transactionBlock: 'outside' | 'inside',
  ): void {
    const { current } = this;
    this.#update(settings => applyRouterSetting(settings, { name, value: null }, current), scope, transactionBlock);
  }

  #update(
    withSetting: (settings: RouterSettings) => RouterSettings,
    scope: 'session' | 'transaction',
    transactionBlock: 'outside' | 'inside',
  ): void {
    const { session, current } = this.#transactionScope ?? {
      session: this.#sessionValues,
      current: this.#sessionValues,
    };
    if (transactionBlock === 'inside')
      this.#transactionScope = {
        session: scope === 'session' ? withSetting(session) : session,
        current: withSetting(current),
      };
    else if (scope === 'session') this.#sessionValues = withSetting(this.#sessionValues);
    this.#onChange?.(this.current);
  }

  /**
   * Updates the router settings after statements have run. The statements may end a transaction, use savepoints or
   * reset settings. If one of them has `failed`, none is applied, and the transaction counts as failed.
   * `isInTransaction` is true if a transaction block is open afterwards.
   */
  applyStatements(statements: readonly Statement[], failed: boolean, isInTransaction: boolean): void {
    if (failed) this.#hasTransactionFailed = true;
    else {
      for (const statement of statements) {
        if (statement.kind === 'transaction') this.#applyTransactionControl(statement.control);
        else if (statement.kind === 'session') this.#applyReset(statement.effect);
      }
    }
    // If no transaction block is open now, the transaction has ended. An implicit transaction or a failure can end it
    // without a COMMIT or ROLLBACK statement.
    if (!isInTransaction) this.#endTransaction(this.#hasTransactionFailed ? 'rollback' : 'commit');
    this.#onChange?.(this.current);
  }

  #applyTransactionControl(control: Extract<Statement, { readonly kind: 'transaction' }>['control']): void {
    switch (control.kind) {
      case 'commit':
        // COMMIT of a failed transaction rolls it back.
        return this.#endTransaction(this.#hasTransactionFailed ? 'rollback' : 'commit');
      case 'rollback':
        return this.#endTransaction('rollback');
      case 'prepare-transaction':
        return this.#endTransaction('commit');
      case 'savepoint':
        this.#savepoints.push({
          name: control.name,
          scope: this.#transactionScope ?? { session: this.#sessionValues, current: this.#sessionValues },
        });
        return;
      case 'release': {
        const index = this.#savepoints.findLastIndex(({ name }) => name === control.name);
        if (index >= 0) this.#savepoints.length = index;
        return;
      }
      case 'rollback-to': {
        const index = this.#savepoints.findLastIndex(({ name }) => name === control.name);
        this.#hasTransactionFailed = false;
        const savepoint = this.#savepoints[index];
        if (savepoint === undefined) return;
        this.#transactionScope = savepoint.scope;
        this.#savepoints.length = index + 1;
        return;
      }
      default:
        return;
    }
  }

  #endTransaction(outcome: 'commit' | 'rollback'): void {
    if (outcome === 'commit' && this.#transactionScope !== null) this.#sessionValues = this.#transactionScope.session;
    this.#transactionScope = null;
    this.#hasTransactionFailed = false;
    if (this.#savepoints.length > 0) this.#savepoints = [];
  }

  #applyReset(effect: SessionEffect): void {
    if (effect.kind === 'reset-all') this.#transactionScope = { session: this.#defaults, current: this.#defaults };
    // DISCARD ALL commits by itself.
    else if (effect.kind === 'discard' && effect.target === 'all') this.#sessionValues = this.#defaults;
  }
}
