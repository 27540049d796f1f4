// Verifies that a backend has run the code that the router's copy of the catalog describes. A migration may bypass the
// router, and make a statement leave session state that its classification does not show. After the statement, and
// before the backend serves another client, the router therefore asks it whether any definition behind the statement
// is newer than the copy.

import {
  type CatalogCoverage,
  type DefinitionNames,
  isCovered,
  type LatestCatalogLookup,
  planRecentDefinitionsQuery,
  type RecentDefinitionsQuery,
  type StatementCacheEntry,
} from '@understudy/sql';
import { frontend } from '@understudy/wire';
import { type BackendConnection, READ_COMMITTED_SQL } from '../backend/connection.ts';
import { INSUFFICIENT_PRIVILEGE } from '../backend/errors.ts';
import { InternalStatement } from '../backend/internal-statement.ts';
import type { ResponseHandler, Rows } from '../backend/pending-responses.ts';
import { type ClientRequest, withoutLargeMessages } from './client-request.ts';

/** The part of `CatalogCache` that a check uses. */
export interface CheckedCatalog {
  readonly lookup: LatestCatalogLookup;
  readonly coverage: CatalogCoverage | null;
  recordDefinitionsBy(xids: readonly number[]): void;
  invalidate(): void;
}

/** `unanswered` means that the connection was lost, or that the server is silent. */
export type DefinitionVerdict = 'same' | 'changed' | 'unanswered';

/** A backend that has just answered a request, and takes this long for the check, may have stopped. */
const TIMEOUT_MS = 1_000;
/** Beyond this many requests, one is kept only if it has a new text. */
const MAX_REPEATED_REQUESTS = 100;
/** One more than an analysis of unknown requests takes, so that it notices the excess. */
const MAX_TEXTS = 1_001;

const SET_READ_COMMITTED = new InternalStatement('read_committed', READ_COMMITTED_SQL);
const statements = new Map<string, InternalStatement>();
const queriesOfOne = new WeakMap<DefinitionNames, RecentDefinitionsQuery>();
const checks = new WeakMap<BackendConnection, DefinitionCheck>();

const createCheck = (connection: BackendConnection): DefinitionCheck => new DefinitionCheck(connection);
export const getDefinitionCheck = (connection: BackendConnection): DefinitionCheck =>
  checks.getOrInsertComputed(connection, createCheck);

/** The requests that one backend has been sent since its last check. */
export class DefinitionCheck {
  readonly #connection: BackendConnection;
  /** What the next query must cover. `coverage` is that of the copy by which the first request was classified. */
  #unsent: { catalog: CheckedCatalog; coverage: CatalogCoverage; readonly names: DefinitionNames[] } | null = null;
  #prefetched: Promise<DefinitionVerdict> | null = null;
  #requests: ClientRequest[] = [];
  #texts: Set<StatementCacheEntry> | null = null;

  constructor(connection: BackendConnection) {
    this.#connection = connection;
  }

  /** True if no other client may use the backend before {@link finish}. */
  get isDue(): boolean {
    return this.#unsent !== null || this.#prefetched !== null;
  }

  /** Call this whenever messages of a request are sent. A lane repeats its reads, so it needs no record of them. */
  add(request: ClientRequest, catalog: CheckedCatalog, isLane: boolean): void {
    const { coverage, lookup } = catalog;
    if (coverage === null || lookup.snapshot === null) return;
    // Such a request is unknown anyway.
    if (request.usedStaleCatalog && !isLane && this.#connection.role === 'primary') return;
    let reachesAny = false;
    for (const { parsed } of request.texts) {
      const names = lookup.snapshot.getDefinitionNames(parsed.template ?? parsed);
      if (names === null) continue;
      reachesAny = true;
      const all = (this.#unsent ??= { catalog, coverage, names: [] }).names;
      if (all.length < MAX_TEXTS && !all.includes(names)) all.push(names);
    }
    if (reachesAny && !isLane) this.#keep(request);
  }

  #keep(request: ClientRequest): void {
    if (this.#requests.at(-1) === request) return;
    if (this.#requests.length >= MAX_REPEATED_REQUESTS) {
      const texts = (this.#texts ??= new Set());
      const { size } = texts;
      if (size < MAX_TEXTS) for (const text of request.texts) texts.add(text);
      if (texts.size === size) return;
    }
    this.#requests.push(withoutLargeMessages(request));
  }

  /**
   * Queues the query behind requests that leave no transaction open, and does not flush. Returns false, and never calls
   * `onVerdict`, if they need no check.
   */
  send(onVerdict: (verdict: DefinitionVerdict) => void, isSerializable: boolean): boolean {
    if (this.#unsent === null) return false;
    const [connection, { catalog, coverage, names }] = [this.#connection, this.#unsent];
    this.#unsent = null;
    const { key, buildSql, parameters } =
      names.length === 1
        ? queriesOfOne.getOrInsertComputed(names[0]!, () => planRecentDefinitionsQuery(names))
        : planRecentDefinitionsQuery(names);
    const rows: Rows = [];
    let sqlstate: string | null = null;
    const onError: ResponseHandler['onError'] = ({ code }) => {
      sqlstate = code;
      // New code may have deallocated the statement.
      connection.statementCache.forgetInternalStatements();
    };
    const handler: ResponseHandler = { isInternal: true, isBackground: true, rows, onError };
    const onDone = (ok: boolean): void => {
      if (connection.isLost || (!ok && sqlstate === null)) return onVerdict('unanswered');
      // A role that may not read the catalog would otherwise cause a poll with each transaction.
      if (sqlstate === INSUFFICIENT_PRIVILEGE) return onVerdict('same');
      const xids = rows.map(([xid]) => Number(xid)).filter(xid => !isCovered(coverage, xid));
      if (sqlstate === null && xids.length === 0) return onVerdict('same');
      if (sqlstate === null) catalog.recordDefinitionsBy(xids);
      else catalog.invalidate();
      onVerdict('changed');
    };
    // A transaction that is serializable and read-only by default might wait for a safe snapshot.
    if (isSerializable && connection.parameters.get('default_transaction_read_only') === 'on')
      SET_READ_COMMITTED.send(connection, handler);
    statements
      .getOrInsertComputed(key, () => new InternalStatement(`definitions_${key}`, buildSql()))
      .send(connection, handler, String(coverage.xmin), ...parameters);
    connection.exchange(frontend.SYNC, { isInternal: true, isBackground: true, onError, onDone });
    return true;
  }

  /** Like {@link send}, but keeps the verdict for {@link finish}. */
  prefetch(isSerializable: boolean): void {
    if (this.#unsent === null) return;
    const earlier = this.#prefetched;
    const verdict = new Promise<DefinitionVerdict>(resolve => void this.send(resolve, isSerializable));
    this.#prefetched = earlier?.then(first => (first === 'same' ? verdict : first)) ?? verdict;
  }

  /** Returns the verdict on all requests so far, and those requests. No transaction may be open. Never rejects. */
  finish(isSerializable: boolean): Promise<readonly [DefinitionVerdict, readonly ClientRequest[]]> {
    if (this.#unsent !== null && !this.#connection.isLost) {
      this.prefetch(isSerializable);
      this.#connection.flush();
    }
    const [verdict, requests] = [this.#prefetched, this.#requests];
    this.#unsent = this.#prefetched = this.#texts = null;
    this.#requests = [];
    return new Promise(resolve => {
      if (verdict === null) return resolve(['unanswered', requests]);
      // After a pause of this process, the answer in the socket is read first.
      const timer = setTimeout(setImmediate, TIMEOUT_MS, resolve, ['unanswered', requests]);
      void verdict.then(result => {
        clearTimeout(timer);
        resolve([result, requests]);
      });
    });
  }

  /** Call this for requests that will be retried. They are still checked, but their client must not get their state. */
  disown(requests: readonly ClientRequest[]): void {
    this.#requests = this.#requests.filter(kept => !requests.some(({ progress }) => progress === kept.progress));
  }
}
