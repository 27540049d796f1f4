// Lets frequent probes (queries for the primary's snapshot and WAL position) share one transaction. Starting and ending
// a transaction costs the primary more than the probe inside it, and counts in its pg_stat_database.xact_commit.

import type { BackendConnection } from '../backend/connection.ts';

/** The transaction stays far below the age at which monitoring reports a session that is idle in a transaction. */
const PERIOD_MS = 1_000;
/** With fewer probes in a period, BEGIN and COMMIT would cost more than they save. An idle router stays below this. */
const MIN_PROBES_PER_PERIOD = 10;
/**
 * The level must not come from the server's default. Only at READ COMMITTED does each probe take a new snapshot, and
 * release it afterwards (GetTransactionSnapshot in snapmgr.c). The transaction therefore holds back neither VACUUM nor
 * CREATE INDEX CONCURRENTLY.
 */
const BEGIN_SQL = 'BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY';

/** Opens and ends the shared transaction on one connection. If BEGIN or COMMIT fails, the connection is destroyed. */
export class ProbeTransaction {
  readonly #connection: BackendConnection;
  #probeCount = 0;
  #periodTimer: NodeJS.Timeout | undefined;

  constructor(connection: BackendConnection) {
    this.#connection = connection;
  }

  /** Must be called before a probe is sent. Sends BEGIN if probes have become frequent. */
  beforeProbe(): void {
    this.#probeCount += 1;
    if (this.#probeCount === 1) this.#periodTimer = setTimeout(() => this.end(), PERIOD_MS).unref();
    if (this.#probeCount === MIN_PROBES_PER_PERIOD) this.#send(BEGIN_SQL);
  }

  /** Ends the transaction, if one is open or has failed. Whatever is sent next runs outside it. */
  end(): void {
    if (this.#probeCount >= MIN_PROBES_PER_PERIOD) this.#send('COMMIT');
    this.#probeCount = 0;
    clearTimeout(this.#periodTimer);
  }

  #send(sql: string): void {
    this.#connection.query(sql).catch((error: Error) => this.#connection.destroy(error));
  }
}
