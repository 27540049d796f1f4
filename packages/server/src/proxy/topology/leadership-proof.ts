// Confirms without the store that a server is still the primary. A router uses this to keep serving strong reads while
// the store is unreachable.

import type { RoutableServer } from '@understudy/core/routing';
import { BackendConnection, tryEachPassword } from '@understudy/router';
import type { ProxyOptions } from '../options.ts';

/**
 * Commits a WAL message that the synchronous standbys must acknowledge. If the standby names belong to this term, the
 * acknowledgement proves that no newer term had recruited enough standbys when the commit was sent. The server was then
 * still the primary, whatever the state of the store.
 */
const PROOF_SQL = `SELECT pg_catalog.pg_logical_emit_message(true, 'understudy', ''), pg_catalog.current_setting('synchronous_standby_names')`;

/** Runs the proof on a dedicated connection, one at a time. */
export class LeadershipProver {
  readonly #options: () => ProxyOptions;
  #connection: { readonly key: string; readonly open: Promise<BackendConnection> } | null = null;
  #isBusy = false;

  /** @param options Returns the current options, since passwords and certificates are rotated. */
  constructor(options: () => ProxyOptions) {
    this.#options = options;
  }

  /**
   * Resolves to true if the server has just proved that it is the primary of `term`. False means only that it did not
   * prove this in time.
   */
  async prove(server: RoutableServer, term: number, timeoutMs: number): Promise<boolean> {
    if (this.#isBusy) return false;
    this.#isBusy = true;
    const address = `${server.host}:${server.port} ${term}`;
    let timer: NodeJS.Timeout | undefined;
    try {
      if (this.#connection?.key !== address) {
        this.end();
        this.#connection = { key: address, open: this.#open(server, term, timeoutMs) };
      }
      const connection = await this.#connection!.open;
      timer = setTimeout(() => connection.destroy(new Error('no proof in time')), timeoutMs);
      const [row] = await connection.query(PROOF_SQL);
      return standbyNamesMatchTerm(String(row?.[1] ?? ''), term);
    } catch {
      this.#connection = null;
      return false;
    } finally {
      clearTimeout(timer);
      this.#isBusy = false;
    }
  }

  end(): void {
    const connection = this.#connection;
    this.#connection = null;
    connection?.open.then(
      open => open.end(),
      () => undefined,
    );
  }

  #open(server: RoutableServer, term: number, timeoutMs: number): Promise<BackendConnection> {
    const { router, serverTls } = this.#options();
    const { user, database } = router;
    const parameters = {
      user,
      database,
      application_name: 'understudy router',
      client_encoding: 'UTF8',
      synchronous_commit: 'on',
    };
    return tryEachPassword(router, credential =>
      BackendConnection.open({
        address: server,
        member: server.id,
        role: 'primary',
        term,
        parameters: new Map(Object.entries(parameters)),
        credential,
        tls: serverTls,
        timeoutMs,
      }),
    );
  }
}

/**
 * True if synchronous_standby_names, such as `ANY 1 (n2_t7, n3_t7)`, requires acknowledgement from standbys of this
 * term only.
 */
export function standbyNamesMatchTerm(synchronousNames: string, term: number): boolean {
  const names = /^ANY [1-9]\d* \((.+)\)$/.exec(synchronousNames)?.[1]?.split(', ') ?? [];
  return names.length > 0 && names.every(name => name.endsWith(`_t${term}`));
}
