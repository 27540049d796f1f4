import type { Connection } from './connection.ts';

/** What a change of a running server needs: how to ask it, and how to make it read its files again. */
export interface RunningServer {
  /** One use of a connection to it; throws as withConnection does. */
  ask<T>(deadlineMs: number, use: (connection: Connection) => Promise<T>): Promise<T>;
  /** SIGHUP to the postmaster. */
  reload(): void;
}
