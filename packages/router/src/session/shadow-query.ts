// A shadow query runs on the primary as a stand-in for a long read on a replica. It is the same statement, modified to
// sleep before it reads any row. `LongReadMonitor` starts and ends these queries.

import { TRANSACTION_TIMEOUT_VERSION } from '@understudy/core/cluster';
import { rewriteToAcceptOffset, type SessionEffect } from '@understudy/core/sql';
import {
  BackendMessageType,
  type ErrorFields,
  FRAME_HEADER_BYTES,
  FrontendMessageType,
  frontend,
  readErrorFields,
} from '@understudy/wire';
import type { BackendConnection, BackendConnectionOwner } from '../backend/connection.ts';
import { SessionEnded } from '../backend/errors.ts';
import type { ResponseProgress } from '../backend/pending-responses.ts';
import { affectsNameResolution, type SettingValueMap } from '../backend/settings-set.ts';
import type { ClientMessage, ClientRequest } from '../requests/client-request.ts';
import type { RecordedRequest } from '../state/open-transaction.ts';
import type { SessionSettings } from '../state/session-settings.ts';

/**
 * Appended to the read. OFFSET is evaluated before the first row is fetched, so the statement sleeps just before it
 * would start to read. The sleep lasts a day, which is longer than any client waits for a statement.
 */
const SLEEP_CLAUSE = Buffer.from('\nOFFSET (SELECT 0 FROM pg_catalog.pg_sleep(86400))');
const ZERO_BYTES = Buffer.alloc(3);
const QUERY_CANCELED = '57014';

/** Notified when an operator cancels or terminates the shadow query. The observer must do the same to the real read. */
export interface ShadowQueryObserver {
  onCancel(): void;
  onTerminate(cause: ErrorFields): void;
}

/**
 * The sleeping copy of a replica read. It runs on the primary, as the same user as the read. An operator who connects
 * through the router finds the shadow query in pg_stat_activity, and can cancel or terminate it by process ID. The
 * shadow query holds the locks and MVCC snapshot that the read would hold on the primary, so neither DDL nor vacuum
 * forces the replica to cancel the read.
 */
export class ShadowQuery implements BackendConnectionOwner {
  readonly isSession = true;
  readonly #connection: BackendConnection;
  readonly #observer: ShadowQueryObserver;
  #isFinished = false;
  /** Resolves when the query holds its locks and snapshot, or has failed. */
  readonly started: Promise<void>;

  /** `connection` must be an idle connection to the primary with the client's settings. */
  constructor(connection: BackendConnection, messages: readonly Buffer[], observer: ShadowQueryObserver) {
    this.#connection = connection;
    this.#observer = observer;
    connection.checkOut(this);
    this.started = new Promise(resolve => {
      connection.exchange(Buffer.concat(messages), {
        isInternal: true,
        onMessage: type => type === BackendMessageType.bindComplete && resolve(),
        onDone: ok => {
          resolve();
          if (ok) this.#releaseConnection();
        },
      });
    });
    connection.flush();
  }

  /** Cancels the shadow query after the real read has completed. */
  end(timeoutMs: number): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    void this.#connection.cancel(timeoutMs);
  }

  /** Closes the connection without waiting for the server. Used at shutdown. */
  abandon(): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    this.#connection.destroy(new Error('the router stops'));
  }

  /** Returns the connection to its pool. The shadow query leaves no session state behind. */
  #releaseConnection(): void {
    this.#isFinished = true;
    const connection = this.#connection;
    // Defer the release, because the connection is still processing its ReadyForQuery.
    queueMicrotask(() => {
      if (!connection.isLost) connection.pool?.release(connection);
    });
  }

  onResponse(
    _from: BackendConnection,
    progress: ResponseProgress,
    _type: number,
    chunk: Buffer,
    start: number,
    end: number,
  ): void {
    if (progress !== 'failed' || this.#isFinished) return;
    const { severity, code } = readErrorFields(chunk, start, end);
    // Ignore FATAL errors here. The server closes the connection after such an error, and `onLost` handles the close.
    if (severity !== 'ERROR') return;
    this.#isFinished = true;
    if (code === QUERY_CANCELED) this.#observer.onCancel();
  }

  onLost(_from: BackendConnection, cause: Error): void {
    const wasFinished = this.#isFinished;
    this.#isFinished = true;
    if (!wasFinished && cause instanceof SessionEnded) this.#observer.onTerminate(readErrorFields(cause.fatalError));
  }
}

/**
 * Returns the client's settings with statement and transaction timeouts disabled. A timeout of the shadow query would
 * be mistaken for an operator's cancel, and would cancel the real read. The real read is still subject to its own
 * timeouts, which may be longer if its transaction changed them.
 */
export function shadowQuerySettings(
  { parameters }: BackendConnection,
  clientSettings: SettingValueMap,
): SettingValueMap {
  const version = Number.parseInt(parameters.get('server_version') ?? '0', 10);
  return clientSettings.with([
    ['statement_timeout', '0'],
    ['transaction_timeout', version >= TRANSACTION_TIMEOUT_VERSION ? '0' : null],
    // Make the backend check its connection periodically. Otherwise a sleeping backend would not notice that the router
    // is gone, and would keep its locks.
    ['client_connection_check_interval', '500'],
  ]);
}

/**
 * Returns the session's settings, overlaid with any search path and role that the open transaction has set. Those two
 * settings determine which tables a query refers to.
 */
export function withTransactionSearchPathAndRole(
  recorded: readonly RecordedRequest[],
  { startupSettings, current }: SessionSettings,
): SettingValueMap {
  let settings = current;
  const savepoints: { readonly name: string; readonly settings: SettingValueMap }[] = [];
  for (const statement of recorded.flatMap(({ request }) => request.statements)) {
    if (statement.kind === 'session')
      settings = settings.with(nameResolutionChanges(statement.effect, startupSettings));
    if (statement.kind !== 'transaction') continue;
    const { control } = statement;
    if (control.kind === 'savepoint') savepoints.push({ name: control.name, settings });
    if (control.kind !== 'release' && control.kind !== 'rollback-to') continue;
    const index = savepoints.findLastIndex(({ name }) => name === control.name);
    if (index === -1) continue;
    if (control.kind === 'rollback-to') settings = savepoints[index]!.settings;
    savepoints.length = control.kind === 'release' ? index : index + 1;
  }
  return settings;
}

function nameResolutionChanges(
  effect: SessionEffect,
  base: SettingValueMap,
): readonly (readonly [name: string, value: string | null])[] {
  if (effect.kind === 'reset-all') return nameResolutionChanges({ kind: 'reset', name: 'search_path' }, base);
  if ((effect.kind !== 'set' && effect.kind !== 'reset') || !affectsNameResolution(effect.name)) return [];
  const { name } = effect;
  const literals =
    effect.kind === 'set'
      ? effect.value?.match(/'(?:[^']|'')*'/g)?.map(literal => literal.slice(1, -1).replaceAll("''", "'"))
      : null;
  const value = literals
    ?.map(literal => (name === 'search_path' ? `"${literal.replaceAll('"', '""')}"` : literal))
    .join(', ');
  const set = [name, value ?? base.values.get(name) ?? null] as const;
  // Setting the session user also resets the role.
  return name === 'session_authorization' ? [set, ['role', null]] : [set];
}

/** Builds the protocol messages of the shadow query. Returns null if the request is not a single read or COPY TO. */
export function buildShadowQueryMessages(request: ClientRequest): readonly Buffer[] | null {
  const [statement] = request.statements;
  if (request.statements.length !== 1 || (statement?.kind !== 'read' && statement?.reason.code !== 'copy-out'))
    return null;
  if (request.kind === 'query') {
    const [{ chunk, start, end }] = request.messages as [ClientMessage];
    return [
      encodeParseWithSleepClause(chunk.subarray(start + FRAME_HEADER_BYTES, end - 1), ZERO_BYTES.subarray(1)),
      frontend.encodeBind('', ''),
      frontend.FLUSH,
      frontend.encodeExecute(),
      frontend.SYNC,
    ];
  }
  const bind = request.messages.find(message => message.type === FrontendMessageType.bind);
  if (bind?.statement == null) return null;
  const { textAndParameterTypes } = bind.statement.text;
  const textEnd = textAndParameterTypes.indexOf(0);
  const { portal } = frontend.readBindNames(bind.chunk, bind.start, bind.end);
  return [
    encodeParseWithSleepClause(textAndParameterTypes.subarray(0, textEnd), textAndParameterTypes.subarray(textEnd + 1)),
    frontend.encodeRenamedBindPrefix(bind.chunk, bind.start, bind.end, ''),
    bind.chunk.subarray(frontend.findBindParametersOffset(bind.chunk, bind.start, bind.end), bind.end),
    frontend.FLUSH,
    frontend.encodeExecute(portal),
    frontend.SYNC,
  ];
}

function encodeParseWithSleepClause(text: Buffer, types: Buffer): Buffer {
  return frontend.encodeParseWithName(
    '',
    Buffer.concat([...rewriteToAcceptOffset(text), SLEEP_CLAUSE, ZERO_BYTES.subarray(0, 1), types]),
  );
}
