// The cursors whose rows the router holds for a session. PostgreSQL computes the whole result of a WITH HOLD cursor at
// the commit, so a small one needs no server after its DECLARE. It can then be read from a replica, does not pin the
// session, and survives a failover. Django declares such a cursor for each `iterator()` and each selection list.

import {
  closesAllCursors,
  type LatestCatalogLookup,
  mayChangeOutputSettings,
  mayUseCursor,
  OUTPUT_SETTINGS,
} from '@understudy/core/sql';
import type { TransactionStatus } from '@understudy/wire';
import type { SettingValueMap } from '../backend/settings-set.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { getPortalName } from '../requests/portals.ts';
import type { InFlightRequest } from './in-flight-request.ts';

/** Limits for all of a session's cursors together. A cursor that does not fit is declared on the primary. */
const MAX_CURSORS = 16;
const MAX_BYTES = 1024 * 1024;

/** The result of a cursor's query, as RowDescription and DataRow messages in text format. */
export interface CursorResult {
  readonly rowDescription: Buffer;
  readonly dataRows: readonly Buffer[];
}

export interface BufferedCursor extends CursorResult {
  readonly name: string;
  /** The Parse and Bind messages that declare the cursor. */
  readonly declaration: Buffer;
  /** The session's settings when the rows got their text. */
  readonly settings: SettingValueMap;
  readonly catalog: LatestCatalogLookup;
  /** As in PostgreSQL: 0 is before the first row, and one more than the number of rows is after the last. */
  position: number;
}

export class BufferedCursors {
  readonly #byName = new Map<string, BufferedCursor>();
  /** Set once a cursor has needed a server. The session's later cursors would probably need one too. */
  isDisabled = false;
  /** True if the open transaction may have changed one of `OUTPUT_SETTINGS`. Their values are unknown until it ends. */
  #hasUnknownOutputSettings = false;

  get size(): number {
    return this.#byName.size;
  }

  /** The size in bytes that one more cursor may have. */
  get freeBytes(): number {
    if (this.isDisabled || this.size >= MAX_CURSORS) return 0;
    const buffers = [...this.#byName.values()].flatMap(({ declaration, dataRows }) => [declaration, ...dataRows]);
    return buffers.reduce((free, { length }) => free - length, MAX_BYTES);
  }

  get(name: string): BufferedCursor | null {
    return this.#byName.get(name) ?? null;
  }

  add(cursor: BufferedCursor): void {
    this.#byName.set(cursor.name, cursor);
  }

  delete({ name }: BufferedCursor): void {
    this.#byName.delete(name);
  }

  clear(): void {
    this.#byName.clear();
  }

  /** Returns true if a server would give the cursor's rows the same text now. `values` are the session's settings. */
  hasCurrentText(cursor: BufferedCursor, { values }: SettingValueMap): boolean {
    return (
      !this.#hasUnknownOutputSettings &&
      OUTPUT_SETTINGS.every(name => values.get(name) === cursor.settings.values.get(name))
    );
  }

  /** Applies the effects of a completed request, after which the transaction status is `status`. */
  applyEffects(
    { request: { statements, effects }, failed, commandCompleteCount }: InFlightRequest,
    status: TransactionStatus,
  ): void {
    // No rollback undoes a CLOSE.
    const completed = failed ? statements.slice(0, commandCompleteCount) : statements;
    if (completed.some(statement => statement.kind === 'session' && closesAllCursors(statement.effect))) this.clear();
    this.#hasUnknownOutputSettings =
      status !== 'I' && (this.#hasUnknownOutputSettings || effects.some(mayChangeOutputSettings));
  }

  /** Returns the cursors that a server must have in order to run the request. */
  findUsedBy({ texts, messages }: ClientRequest): readonly BufferedCursor[] {
    if (this.size === 0) return NO_CURSORS;
    const portals = new Set(messages.map(getPortalName));
    return [...this.#byName.values()].filter(
      ({ name, catalog }) =>
        portals.has(name) ||
        texts.some(({ parsed }) => mayUseCursor(parsed, name, catalog.snapshot?.mayChangeCursors ?? true)),
    );
  }
}

const NO_CURSORS: readonly BufferedCursor[] = [];

/** Moves the cursor forward by `count` rows, and returns those rows. */
export function advanceCursor(cursor: BufferedCursor, count: number): readonly Buffer[] {
  const rows = cursor.dataRows.slice(cursor.position, cursor.position + count);
  cursor.position = Math.min(cursor.position + count, cursor.dataRows.length + 1);
  return rows;
}
