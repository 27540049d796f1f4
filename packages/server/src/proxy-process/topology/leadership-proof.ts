// Confirms that a server is still the primary, without using the store. While the store is unreachable, a router relies
// on this check to keep serving reads that must see every committed write.

import { parseSynchronousStandbyNames } from '@understudy/core/failover';
import type { RoutableServer } from '@understudy/core/routing';
import type { ProxyOptions } from '@understudy/proxy/options';
import { BackendConnection, tryEachPassword } from '@understudy/router';

/**
 * Commits a WAL message, which the synchronous standbys must acknowledge, and returns synchronous_standby_names.
 *
 * Each election starts a new numbered term, and each standby's name contains the term of the primary that it streams
 * from. A new primary is elected only after so many standbys have stopped streaming that the old primary cannot commit.
 * Therefore, if the names contain the expected term and the commit succeeds, the server was still the primary when the
 * commit was sent.
 */
const LEADERSHIP_CHECK_SQL = `SELECT pg_catalog.pg_logical_emit_message(true, 'understudy', ''), pg_catalog.current_setting('synchronous_standby_names')`;

const APPLICATION_NAME = 'understudy leadership check';

/** A commit that waits for a standby keeps its backend after the client has left, so these would pile up. */
const endAbandonedChecksSql = (
  timeoutMs: number,
): string => `SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity
  WHERE usename = CURRENT_USER AND application_name = '${APPLICATION_NAME}' AND wait_event = 'SyncRep'
  AND query_start < pg_catalog.now() - interval '${timeoutMs} ms'`;

/** Runs the leadership check on a dedicated connection. Only one check runs at a time. */
export class PrimaryLeadershipCheck {
  readonly #options: () => ProxyOptions;
  #connection: { readonly key: string; readonly open: Promise<BackendConnection> } | null = null;
  #isBusy = false;

  /** @param options Returns the current options, since passwords and certificates are rotated. */
  constructor(options: () => ProxyOptions) {
    this.#options = options;
  }

  /**
   * Resolves to true if the check shows that the server is still the primary of `term`. False means only that the check
   * did not succeed in time; the server may still be the primary. A cluster's only member needs no standby.
   */
  async isStillPrimary(
    server: RoutableServer,
    term: number,
    timeoutMs: number,
    isOnlyMember: boolean,
  ): Promise<boolean> {
    if (this.#isBusy) return false;
    this.#isBusy = true;
    const connectionKey = `${server.host}:${server.port} ${term}`;
    let timer: NodeJS.Timeout | undefined;
    try {
      const isNewConnection = this.#connection?.key !== connectionKey;
      if (isNewConnection) {
        this.end();
        this.#connection = { key: connectionKey, open: this.#open(server, term, timeoutMs) };
      }
      const connection = await this.#connection!.open;
      timer = setTimeout(() => connection.destroy(new Error('no proof in time')), timeoutMs);
      if (isNewConnection) await connection.query(endAbandonedChecksSql(timeoutMs));
      const [row] = await connection.query(LEADERSHIP_CHECK_SQL);
      const names = String(row?.[1] ?? '');
      return synchronousStandbysAreAllInTerm(names, term) || (isOnlyMember && names === '');
    } catch {
      this.end();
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
      opened => opened.end(),
      () => undefined,
    );
  }

  #open(server: RoutableServer, term: number, timeoutMs: number): Promise<BackendConnection> {
    const { router, serverTls } = this.#options();
    const { user, database } = router;
    const parameters = {
      user,
      database,
      application_name: APPLICATION_NAME,
      client_encoding: 'UTF8',
      search_path: 'pg_catalog',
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
 * True if synchronous_standby_names requires acknowledgements, and every standby name in it ends in the given term. For
 * example, `ANY 1 (n2_t7, n3_t7)` matches term 7.
 */
export function synchronousStandbysAreAllInTerm(synchronousNames: string, term: number): boolean {
  const names = parseSynchronousStandbyNames(synchronousNames)?.names ?? [];
  return names.length > 0 && names.every(name => name.endsWith(`_t${term}`));
}
