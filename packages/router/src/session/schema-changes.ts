// Follows the DDL of one session, and reports it to the catalog caches of all workers when it takes effect.

import type { Statement, TransactionControl } from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import type { SessionComponents } from '../frontend/session-components.ts';
import { isCommit } from '../requests/client-request.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';

/** Reports the schema changes of one session. */
export class SchemaChangeTracker {
  readonly #components: SessionComponents;
  /** True if the open transaction has run DDL. Other sessions see the change when the transaction commits. */
  #transactionChangedCatalog = false;

  constructor(components: SessionComponents) {
    this.#components = components;
  }

  /** Call this for each request that the primary has completed. `status` is the transaction status afterwards. */
  onCompleted(entry: InFlightRequest, status: TransactionStatus): void {
    const { context, database } = this.#components;
    const { request } = entry;
    const changesCatalog = request.statements.some(mayChangeCatalog);
    this.#transactionChangedCatalog ||= changesCatalog;
    for (const statement of request.statements)
      if (statement.kind === 'transaction') this.#trackTwoPhaseCommit(statement.control, entry);
    if (this.#transactionChangedCatalog && (status === 'I' || request.statements.some(isCommit))) {
      // Statements after the COMMIT may have run DDL in the next transaction.
      this.#transactionChangedCatalog = status !== 'I' && changesCatalog;
      context.databases.onSchemaChange(database);
      context.peers.broadcast({ kind: 'definition-changed', database });
    }
  }

  /**
   * Records whether a prepared transaction ran DDL. COMMIT PREPARED counts as a catalog change only in that case,
   * because counting every COMMIT PREPARED would invalidate the catalog cache too often.
   */
  #trackTwoPhaseCommit(control: TransactionControl, { failed }: InFlightRequest): void {
    const { databases, peers } = this.#components.context;
    if (control.kind === 'commit-prepared')
      this.#transactionChangedCatalog ||= databases.preparedTransactionHasDdl(control.name);
    // The name of a prepared transaction can be reused. If PREPARE TRANSACTION failed, the name may still belong to an
    // earlier transaction. Do not clear the record that the earlier transaction ran DDL.
    if (control.kind !== 'prepare-transaction' || (failed && !this.#transactionChangedCatalog)) return;
    if (databases.recordPreparedTransaction(control.name, this.#transactionChangedCatalog))
      peers.broadcast({ kind: 'prepared', name: control.name, hasChangedCatalog: this.#transactionChangedCatalog });
  }
}

/** Returns true for DDL, and for DO blocks, because migrations often run DDL in them. */
function mayChangeCatalog({ reason }: Statement): boolean {
  return reason.code === 'ddl' || reason.code === 'do-block';
}
