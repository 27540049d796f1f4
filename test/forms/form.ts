// The interface behind which the suite of ordinary events sees each way to run Understudy.

import type { TLSSocket } from 'node:tls';
import pg from 'pg';

export const FORM_NAMES = ['up', 'machines', 'proxy'] as const;
export type FormName = (typeof FORM_NAMES)[number];

export const POOL_SIZE = 10;
/** Unused server connections close after this time, so that a leak stands out. */
export const SERVER_IDLE_MS = 3000;
export const POOL_ENVIRONMENT: NodeJS.ProcessEnv = {
  UNDERSTUDY_PROXY_POOL_SIZE: String(POOL_SIZE),
  UNDERSTUDY_PROXY_SERVER_IDLE_MS: String(SERVER_IDLE_MS),
};

export type Role = 'primary' | 'replica';

/** The events that only a provider causes. The application must not write during the first three. */
export interface HostedEvents {
  /** Moves the names to a logical copy. The previous servers keep running. */
  switchToCopy(version: 'older' | 'current'): Promise<void>;
  switchBack(): Promise<void>;
  /** Upgrades the `older` version with pg_upgrade. */
  upgrade(): Promise<void>;
  discardPrevious(): Promise<void>;
  /** Throws unless a second proxy comes to the same primary, usable replicas and alarms as the running one. */
  compareWithNewProxy(): Promise<void>;
}

/** The fields of `status --json` that the auditor tests. */
export interface Claims {
  readonly verdict: string;
  readonly durability?: { readonly protected: boolean };
  readonly archive?:
    | {
        readonly to: string;
        readonly why: string | null;
        readonly oldestAtMs: number | null;
        readonly newestAtMs: number | null;
      }
    | undefined;
}

/** A primary with two replicas, and a router. The application's role is `app`, which is no superuser. */
export interface Form {
  readonly hosted?: HostedEvents;
  /** Returns an unconnected client of the application, with the current password unless another is given. */
  client(password?: string): pg.Client;
  /** Returns a pool whose users compete for `POOL_SIZE` connections to each server. */
  pool(): pg.Pool;
  /** Returns a superuser's direct login to each server, the primary first. */
  servers(): Promise<readonly pg.ClientConfig[]>;
  /** Returns what an operator would now be told is wrong. */
  alarms(): Promise<readonly string[]>;
  claims(): Promise<Claims>;
  /** Runs `understudy` with these arguments. Absent for the proxy alone. */
  run?(...args: string[]): Promise<void>;
  restart(role: Role): Promise<void>;
  switchOver(): Promise<void>;
  /** Kills the primary, and later restores the number of replicas. */
  failOver(): Promise<void>;
  addReplica(): Promise<void>;
  removeReplica(): Promise<void>;
  /** Gives the application its role's new password, and returns the previous one. */
  usePassword(password: string): string;
  /** Resolves when new connections get the new certificate. */
  renewCertificate(): Promise<void>;
  /** Changes a setting of PostgreSQL on all servers. */
  setParameter(name: string, value: string): Promise<void>;
  /** Changes the router's `routing.maxLagMs`. */
  setMaxLag(ms: number): Promise<void>;
  /** Silently drops the packets on the way to this server, until the returned function is called. */
  cut(role: Role): Promise<() => void>;
  close(): Promise<void>;
}

export interface EventContext {
  readonly form: Form;
  /** Waits for a full recovery in the middle of an event. */
  recover(): Promise<void>;
  /** Gives `status` time to notice a change from outside, and rejects if it still makes a false claim. */
  auditOnceNoticed(timeoutMs?: number): Promise<void>;
  /** Ends the application's sessions, and opens new ones after `change`. */
  reconnectAfter(change: () => Promise<void>): Promise<void>;
}

export interface OrdinaryEvent {
  readonly title: string;
  /** In these forms a write may end as rolled back or unknown, as on one server. No other statement may fail. */
  readonly mayFailWrites?: readonly FormName[];
  /** The forms to which the event applies, if not all. */
  readonly forms?: readonly FormName[];
  /** The number of changes, each of which gets the time of one event. */
  readonly steps?: number;
  /** What is different in a form, and why. */
  readonly limits?: Partial<Record<FormName, string>>;
  run(context: EventContext): Promise<void>;
}

export async function withClient<T>(client: pg.Client, use: (client: pg.Client) => Promise<T>): Promise<T> {
  await client.on('error', () => undefined).connect();
  return await use(client).finally(() => client.end());
}

/** Runs one statement on a connection of its own, and returns the first value. */
export const queryOnce = (client: pg.Client, text: string): Promise<unknown> =>
  withClient(client, async () => (await client.query({ text, rowMode: 'array' })).rows?.[0]?.[0]);

export const readCertificateSerial = (config: pg.ClientConfig): Promise<string> =>
  withClient(
    new pg.Client({ ...config, ssl: { rejectUnauthorized: false } }),
    async ({ connection }) => (connection.stream as TLSSocket).getPeerCertificate().serialNumber,
  );
