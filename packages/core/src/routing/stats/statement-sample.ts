// The types for the samples of recently routed statements that a router publishes.

/** One routed statement, with its literals removed. */
export interface RoutedStatement {
  readonly text: string;
  readonly kind: 'read' | 'write' | 'other';
  /** The ID of the member that the statement was sent to. */
  readonly member: string;
  /** Why the statement was sent to that member. */
  readonly reason: string;
  /** Milliseconds spent waiting for a fresh replica, a primary or a connection before the statement was sent. */
  readonly waitMs: number;
  /** Milliseconds from sending the statement until the response was complete. */
  readonly runMs: number;
  /** When the response was complete (wall clock). */
  readonly endedAtMs: number;
}

/** A random sample of the statements routed since the previous sample. */
export interface StatementSample {
  /** When the sample was taken (wall clock, for display). */
  readonly atMs: number;
  readonly statements: readonly RoutedStatement[];
  /** The total number of statements routed since the previous sample, which may exceed the length of `statements`. */
  readonly seen: number;
}
