// The router's configuration and its defaults.

import { DEFAULT_SETTINGS, type Settings, toTimerMs } from '@understudy/core/cluster';
import type { BackendTls } from './backend/tls.ts';

/** The settings that a router uses. The table of settings describes each. */
type RouterSettings = Settings['routing'] & Settings['proxy'] & Pick<Settings, 'consistency'>;

const toTimersByName = (timeouts: Readonly<Record<string, number>>): Record<string, number> =>
  Object.fromEntries(Object.entries(timeouts).map(([name, ms]) => [name, toTimerMs(ms)]));

export const toRouterSettings = ({ routing, proxy, consistency }: Settings): RouterSettings => ({
  ...routing,
  ...proxy,
  consistency,
  holdTimeoutMs: toTimerMs(proxy.holdTimeoutMs),
  serverIdleMs: toTimerMs(proxy.serverIdleMs),
  queueTimeoutMs: toTimerMs(proxy.queueTimeoutMs),
  roleQueueTimeoutMs: toTimersByName(proxy.roleQueueTimeoutMs),
  databaseQueueTimeoutMs: toTimersByName(proxy.databaseQueueTimeoutMs),
});

/** Configuration of a router. Times are in milliseconds, sizes in bytes. */
export interface RouterOptions extends RouterSettings {
  /** The router's internal role, used only to look up password verifiers and query WAL positions. */
  readonly router: {
    readonly user: string;
    readonly password: string;
    /** Tried if `password` is rejected, because a new password does not reach all servers at the same time. */
    readonly otherPasswords?: readonly string[];
    readonly database: string;
    /** Fallback databases, used while `database` does not exist. */
    readonly otherDatabases?: readonly string[];
  };
  /** TLS for backend connections. Null means unencrypted. */
  readonly serverTls: BackendTls | null;
  /** Maximum number of clients per pool that may wait for a backend connection. */
  readonly maxWaiting: number;
  /** Maximum number of prepared statements kept on one backend connection. */
  readonly maxServerStatements: number;
  /** Timeout for connecting and logging in to a server. */
  readonly connectTimeoutMs: number;
  /** Maximum size of a client message, except COPY data. */
  readonly maxMessageBytes: number;
  /** The router stops reading from a client that has more than this many bytes of requests queued. */
  readonly maxQueuedBytes: number;
  /** A batch of this size is sent to a server before its Sync arrives. */
  readonly maxBatchBytes: number;
  /** A larger batch or COPY is not kept in memory once it has been sent, and so cannot be replayed. */
  readonly maxRetainedBytes: number;
  /** The longest SQL text that is parsed. A longer one is unknown, unless it is a single query or DML statement. */
  readonly maxAnalyzedBytes: number;
}

export const DEFAULT_ROUTER_OPTIONS: Omit<RouterOptions, 'router'> = {
  ...toRouterSettings(DEFAULT_SETTINGS),
  serverTls: null,
  maxWaiting: 100_000,
  maxServerStatements: 500,
  connectTimeoutMs: 5_000,
  maxMessageBytes: 256 * 1024 * 1024,
  maxQueuedBytes: 1024 * 1024,
  maxBatchBytes: 256 * 1024,
  maxRetainedBytes: 1024 * 1024,
  maxAnalyzedBytes: 16 * 1024 * 1024,
};
