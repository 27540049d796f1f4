// Reference-counted registry of in-process routers. All pools and clients with the same options share one router.

import { type ResolvedClientConfig, resolveClientConfig } from '../config.ts';
import type { PoolConfig } from '../options.ts';
import { SharedRouter } from './shared-router.ts';

/** How long an unused router is kept. Applications often create and close standalone clients in quick succession. */
const LINGER_MS = 1_000;

interface RegistryEntry {
  readonly key: string;
  readonly router: SharedRouter;
  refCount: number;
  lingerTimer: NodeJS.Timeout | null;
}

const entriesByConfigKey = new Map<string, RegistryEntry>();
const entriesByRouter = new WeakMap<SharedRouter, RegistryEntry>();
/** Cache of resolved options. All clients of a pool share one options object. */
const resolvedConfigs = new WeakMap<object, { readonly config: ResolvedClientConfig; readonly key: string }>();
const functionIds = new WeakMap<object, number>();
let lastFunctionId = 0;

/**
 * Returns the shared router for these options and increments its reference count. Each call must be matched by {@link
 * releaseSharedRouter} or {@link releaseAndCloseSharedRouter}.
 */
export function retainSharedRouter(options: PoolConfig): SharedRouter {
  const entry = getOrCreateEntry(options);
  entry.refCount += 1;
  if (entry.lingerTimer !== null) clearTimeout(entry.lingerTimer);
  entry.lingerTimer = null;
  return entry.router;
}

/** Returns the shared router for these options without taking a reference. */
export function getSharedRouter(options: PoolConfig): SharedRouter {
  return getOrCreateEntry(options).router;
}

/** Drops a reference. The router is closed once it has been unused for `LINGER_MS`. */
export function releaseSharedRouter(router: SharedRouter): void {
  const entry = entriesByRouter.get(router);
  if (entry === undefined) return;
  entry.refCount -= 1;
  if (entry.refCount === 0) entry.lingerTimer = setTimeout(() => void closeEntry(entry), LINGER_MS).unref();
}

/**
 * Drops a reference. If it was the last one, closes the router immediately and resolves when its connections are
 * closed.
 */
export async function releaseAndCloseSharedRouter(router: SharedRouter): Promise<void> {
  const entry = entriesByRouter.get(router);
  if (entry === undefined) return;
  entry.refCount -= 1;
  if (entry.refCount === 0) await closeEntry(entry);
}

async function closeEntry(entry: RegistryEntry): Promise<void> {
  if (entriesByConfigKey.get(entry.key) === entry) entriesByConfigKey.delete(entry.key);
  await entry.router.stop();
}

function getOrCreateEntry(options: PoolConfig): RegistryEntry {
  let resolved = resolvedConfigs.get(options);
  if (resolved === undefined) {
    const config = resolveClientConfig(options);
    resolved = { config, key: JSON.stringify(config, replaceFunctionWithId) };
    resolvedConfigs.set(options, resolved);
  }
  let entry = entriesByConfigKey.get(resolved.key);
  if (entry === undefined) {
    entry = { key: resolved.key, router: new SharedRouter(resolved.config), refCount: 0, lingerTimer: null };
    entriesByConfigKey.set(resolved.key, entry);
    entriesByRouter.set(entry.router, entry);
  }
  return entry;
}

/**
 * A JSON.stringify replacer that substitutes a unique ID for each function, such as a password callback. Two
 * configurations then have the same key only if they use the same function objects.
 */
function replaceFunctionWithId(_key: string, value: unknown): unknown {
  if (typeof value !== 'function') return value;
  let id = functionIds.get(value);
  if (id === undefined) {
    id = ++lastFunctionId;
    functionIds.set(value, id);
  }
  return `function ${id}`;
}
