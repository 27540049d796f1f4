// Fills a session's buffered cursors from a server, answers commands from them, and declares them on the primary when a
// request needs them there. See `state/buffered-cursors.ts`.

import { type RouteReason, routeReason } from '@understudy/core/routing';
import { OUTPUT_SETTINGS } from '@understudy/core/sql';
import { BackendMessageType, backend, FRAME_HEADER_BYTES, frontend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { StatementRefused } from '../backend/errors.ts';
import { type ResponseHandler } from '../backend/pending-responses.ts';
import { quoteAsciiLiteral } from '../backend/settings-set.ts';
import { cursorClosedWarning } from '../errors.ts';
import { completeRequest } from '../frontend/completion.ts';
import type { RequestWaiter } from '../frontend/request-waiter.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { commandTagResult } from '../requests/local-response.ts';
import { advanceCursor, type BufferedCursor, type CursorResult } from '../state/buffered-cursors.ts';
import { type CursorCommand, findBufferableCursor } from '../state/cursor-commands.ts';

type Components = SessionComponents<
  'context' | 'client' | 'state' | 'catalog' | 'queue' | 'inFlight' | 'responder' | 'readCounter' | 'recordRoute'
>;

/** A larger cursor is declared on the primary, after a server has computed this many of its rows in vain. */
const MAX_ROWS = 10_000;
const QUERY_CANCELED = '57014';
/** regproc, regclass, regtype and the like, and their arrays (pg_type.dat). Their text depends on the search path. */
const OBJECT_IDENTIFIER_TYPES: ReadonlySet<number> = new Set([
  24, 1008, 2202, 2203, 2204, 2205, 2206, 2207, 2208, 2209, 2210, 2211, 3734, 3735, 3769, 3770, 4191, 4192,
]);

export function runCursorCommand(components: Components, request: ClientRequest, command: CursorCommand): void {
  const { state, responder } = components;
  const { cursor } = command;
  const isExecuted = request.statements.length > 0;
  if (command.verb === 'CLOSE' && isExecuted) {
    state.cursors.delete(cursor);
    state.transaction?.recordPlainRead(request);
  }
  const rows = 'count' in command && isExecuted ? advanceCursor(cursor, command.count) : [];
  const tag = command.verb === 'CLOSE' ? 'CLOSE CURSOR' : `${command.verb} ${rows.length}`;
  const hasColumns = command.verb === 'FETCH' || command.verb === 'DESCRIBE';
  responder.sendResults(request, [
    hasColumns ? { rowDescription: cursor.rowDescription, dataRows: rows, tag } : commandTagResult(tag),
  ]);
}

/** The work on cursors that precedes or replaces the sending of a request. */
export class CursorBuffering {
  readonly #components: Components;
  readonly #waiter: RequestWaiter;

  constructor(components: Components, waiter: RequestWaiter) {
    this.#components = components;
    this.#waiter = waiter;
  }

  /** Returns null if the request can be sent on the connection now. Otherwise the caller must dispatch again later. */
  intercept(request: ClientRequest, connection: BackendConnection, reason: RouteReason): 'blocked' | null {
    const { state, inFlight } = this.#components;
    const name = findBufferableCursor(request, state);
    const [cursor] = state.status === 'E' ? [] : state.cursors.findUsedBy(request);
    if (name === null && cursor === undefined) return null;
    if (inFlight.size > 0) return 'blocked';
    return this.#waiter.blockOn(
      cursor === undefined ? this.#buffer(request, name!, connection, reason) : this.#moveToServer(cursor, connection),
    );
  }

  /** Answers the DECLARE, or leaves it to the primary. That server then also reports any error or notice. */
  async #buffer(
    request: ClientRequest,
    name: string,
    connection: BackendConnection,
    reason: RouteReason,
  ): Promise<void> {
    const { context, state, responder, queue, recordRoute, catalog } = this.#components;
    if (catalog.lookup.snapshot?.mayChangeCursors)
      return request.progress.recordAttempt({ kind: 'needs-primary', reason: routeReason('cursor') });
    const declaration = encodeDeclaration(request);
    const sentAtMs = performance.now();
    const reading = Promise.all([
      connection.query('BEGIN READ ONLY'),
      readCursor(connection, name, declaration, state.cursors.freeBytes - declaration.length),
    ]);
    const [outcome] = await this.#waiter.awaitOrInterruptOnCancel(
      Promise.allSettled([reading, connection.query('ROLLBACK')]),
      () => void connection.cancel(context.options.connectTimeoutMs),
    );
    if (outcome.status === 'rejected') {
      const error: unknown = outcome.reason;
      if (!(error instanceof StatementRefused) || error.fields.code === QUERY_CANCELED) throw error;
    }
    const result = outcome.status === 'fulfilled' ? outcome.value[1] : null;
    if (result === null)
      return request.progress.recordAttempt({ kind: 'needs-primary', reason: routeReason('cursor') });
    if (queue.head !== request) return;
    state.cursors.add({
      name,
      declaration,
      settings: state.settings.current,
      catalog: catalog.lookup,
      position: 0,
      ...result,
    });
    recordRoute(request, { member: connection.member, reason });
    context.freshness.onReadStarted(connection.member);
    completeRequest(
      this.#components,
      { request, connection, reason, failed: false, isStandalone: false },
      { sentAtMs, bytes: 0, serviceMs: 0 },
    );
    responder.sendResults(request, [commandTagResult('DECLARE CURSOR')]);
    queue.markDispatched(request);
  }

  /** Declares the cursor on the primary, or closes it with a warning. Its next use then fails with 34000. */
  async #moveToServer(cursor: BufferedCursor, connection: BackendConnection): Promise<void> {
    const { state, client } = this.#components;
    // A rollback of the client's transaction would remove the cursor.
    const obstacle =
      connection.role === 'primary' && connection.status === 'I'
        ? await declareAgain(cursor, connection)
        : 'A transaction is open.';
    state.cursors.delete(cursor);
    state.cursors.isDisabled = true;
    if (obstacle === null) state.pins.add('cursors with hold');
    else client.add(cursorClosedWarning(cursor.name, obstacle));
  }
}

/** Returns the Parse and Bind of a DECLARE, copied so that they do not keep the client's whole chunk in memory. */
function encodeDeclaration({ kind, messages }: ClientRequest): Buffer {
  const [first, second] = messages.map(({ chunk, start, end }) => chunk.subarray(start, end));
  if (kind !== 'query') return Buffer.concat([first!, second!]);
  const textAndParameterTypes = Buffer.concat([first!.subarray(FRAME_HEADER_BYTES), Buffer.alloc(2)]);
  return Buffer.concat([frontend.encodeParseWithName('', textAndParameterTypes), frontend.encodeBind('', '')]);
}

/**
 * Declares the cursor with its original statement and position, if its query still has the same result. Returns null
 * if that has worked, and otherwise the reason. Rejects if the connection is lost.
 */
async function declareAgain(cursor: BufferedCursor, connection: BackendConnection): Promise<string | null> {
  const { name, declaration, position, settings } = cursor;
  const expected = Buffer.concat([cursor.rowDescription, ...cursor.dataRows]);
  try {
    // The cursor cannot be rewound, so the query runs twice. Both runs must give the same rows in the same order.
    await connection.query('BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL synchronize_seqscans = off');
    await connection.query(
      OUTPUT_SETTINGS.map(setting => buildSetLocal(setting, settings.values.get(setting))).join('; '),
    );
    const result = await readCursor(connection, name, declaration, expected.length);
    if (result === null || !expected.equals(Buffer.concat([result.rowDescription, ...result.dataRows]))) {
      await connection.query('ROLLBACK');
      return 'Its query now has another result.';
    }
    await runDeclaration(connection, declaration, position === 0 ? 'COMMIT' : `COMMIT; MOVE ${position} IN "${name}"`);
    return null;
  } catch (error) {
    if (!(error instanceof StatementRefused)) throw error;
    await connection.query('ROLLBACK');
    return `Its query now fails: ${error.message}.`;
  }
}

const buildSetLocal = (name: string, value: string | undefined): string =>
  `SET LOCAL ${name} TO ${value === undefined ? 'DEFAULT' : quoteAsciiLiteral(value)}`;

/**
 * Declares, reads and closes a cursor in the connection's open transaction. Returns null if the result is too large, or
 * if a buffer could not stand in for the server. Rejects as {@link runDeclaration} does.
 */
async function readCursor(
  connection: BackendConnection,
  name: string,
  declaration: Buffer,
  maxBytes: number,
): Promise<CursorResult | null> {
  const parts: Buffer[] = [];
  let freeBytes = maxBytes;
  let hasNotice = false;
  await runDeclaration(
    connection,
    declaration,
    `FETCH ${MAX_ROWS + 1} FROM "${name}"; CLOSE "${name}"`,
    (type, chunk, start, end) => {
      hasNotice ||= type === BackendMessageType.noticeResponse;
      if (type !== BackendMessageType.rowDescription && type !== BackendMessageType.dataRow) return;
      freeBytes -= end - start;
      if (freeBytes >= 0) parts.push(chunk.subarray(start, end));
    },
  );
  if (freeBytes < 0 || hasNotice) return null;
  const [rowDescription, ...dataRows] = splitMessages(Buffer.concat(parts));
  if (rowDescription === undefined || dataRows.length > MAX_ROWS) return null;
  const columns = backend.readRowDescription(rowDescription);
  return columns.some(({ typeOid }) => OBJECT_IDENTIFIER_TYPES.has(typeOid)) ? null : { rowDescription, dataRows };
}

function splitMessages(bytes: Buffer): Buffer[] {
  const messages: Buffer[] = [];
  for (let at = 0; at < bytes.length; at += messages.at(-1)!.length)
    messages.push(bytes.subarray(at, at + 1 + bytes.readInt32BE(at + 1)));
  return messages;
}

/**
 * Runs the DECLARE and then `sql`, in one round trip. Rejects with `StatementRefused` for the server's first error, or
 * with the error that closed the connection.
 */
function runDeclaration(
  connection: BackendConnection,
  declaration: Buffer,
  sql: string,
  onMessage?: ResponseHandler['onMessage'],
): Promise<unknown> {
  const messages = [declaration, frontend.encodeExecute(), frontend.SYNC, frontend.encodeQuery(sql)];
  return connection.run(Buffer.concat(messages), onMessage);
}
