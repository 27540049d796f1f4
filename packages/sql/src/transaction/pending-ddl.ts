// Follows a session's DDL through commits, rollbacks and savepoints, to find the moment at which other sessions see it.

import { type CatalogChange, exceedsChange } from '../statement/facts.ts';
import type { Statement } from '../statement/parsed-query.ts';

/** Beyond this number, the savepoints are forgotten. A rollback to a forgotten savepoint is assumed to undo no DDL. */
const MAX_SAVEPOINTS = 1_000;

/** Returns true for DDL, and for DO blocks and unknown texts, which may contain DDL. */
export const mayChangeCatalog = ({ type, catalogChange }: Statement): boolean =>
  type === 'ddl' || catalogChange !== 'none';

/** Returns true if later statements may have side effects on the session that the cached catalog does not show. */
export const mayDefineStatefulCode = ({ catalogChange }: Statement): boolean =>
  exceedsChange(catalogChange, 'stateless');

/** The highest level among a transaction's statements. Other sessions treat `hidden-state` as `any`. */
export type SchemaChange = Exclude<CatalogChange, 'none' | 'hidden-state'>;

/** How a statement made DDL visible: at once, or whenever the prepared transaction `name` is committed. */
export type DdlOutcome =
  | { readonly kind: 'none' }
  | { readonly kind: 'committed'; readonly change: SchemaChange }
  | { readonly kind: 'prepared'; readonly name: string; readonly hasDdl: boolean };

const NONE: DdlOutcome = { kind: 'none' };

/** Whether the open transaction of one session has run DDL that has not been rolled back. */
export class PendingDdl {
  #change: SchemaChange | null = null;
  readonly #savepoints: { readonly name: string; readonly change: SchemaChange | null }[] = [];

  get change(): SchemaChange | null {
    return this.#change;
  }

  record(change: CatalogChange): void {
    if (change !== 'none' && exceedsChange(change, this.#change ?? 'none'))
      this.#change = change === 'hidden-state' ? 'any' : change;
  }

  /**
   * Records a statement that the server has completed. `isAborted` is true if the transaction had failed before; COMMIT
   * and PREPARE TRANSACTION then roll back.
   */
  apply(statement: Statement, isAborted: boolean): DdlOutcome {
    this.record(statement.catalogChange);
    if (statement.kind !== 'transaction') return NONE;
    const { control } = statement;
    switch (control.kind) {
      case 'commit':
      case 'rollback':
        return this.endTransaction(control.kind === 'commit' && !isAborted);
      case 'prepare-transaction': {
        const hasDdl = this.endTransaction(true).kind === 'committed';
        return isAborted ? NONE : { kind: 'prepared', name: control.name, hasDdl };
      }
      case 'savepoint':
        if (this.#savepoints.length === MAX_SAVEPOINTS) this.#savepoints.length = 0;
        this.#savepoints.push({ name: control.name, change: this.#change });
        return NONE;
      case 'release':
      case 'rollback-to': {
        const index = this.#savepoints.findLastIndex(({ name }) => name === control.name);
        const savepoint = this.#savepoints[index];
        if (control.kind === 'rollback-to' && savepoint !== undefined) this.#change = savepoint.change;
        this.#savepoints.length = Math.max(0, control.kind === 'release' ? index : index + 1);
        return NONE;
      }
      default:
        return NONE;
    }
  }

  /** Records the end of the transaction. Call this directly if no statement ended it, as with autocommit. */
  endTransaction(isCommitted: boolean): DdlOutcome {
    const change = this.#change;
    this.#change = null;
    if (this.#savepoints.length > 0) this.#savepoints.length = 0;
    return change !== null && isCommitted ? { kind: 'committed', change } : NONE;
  }
}
