import type { ServerLife } from '@understudy/core/routing';

/** A commit that is on its way, and what it will be known by if its server is lost. */
export interface PendingCommit {
  /** Of the transaction (xid8, in decimal); null: it has written nothing; undefined: the server has not told yet. */
  id: string | null | undefined;
  /** When the server was asked: while the transaction was open, or behind a statement that commits by itself, whose answer was there by then. */
  readonly asked: 'before-commit' | 'after-statement';
  /** The commit runs the query of a cursor WITH HOLD, which may be the first to write. */
  readonly mayWriteLast?: boolean;
  /** The rule and the history under which it was sent. */
  readonly term: number;
  readonly timeline: number;
}

/** A commit whose server was lost before it confirmed. */
export interface LostCommit extends PendingCommit {
  readonly id: string | null;
  /** What the client of a statement was to be told, but for the end; null for a COMMIT. */
  readonly answer: readonly Buffer[] | null;
  /** Of its server, when it was lost: see ServerConnection. */
  readonly life: ServerLife | null;
  /** It is known already that it was rolled back. */
  readonly isUndone: boolean;
}
