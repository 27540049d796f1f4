// Reference-counted registry of in-process routers, so that all pools and clients with the same options share one.

import { type RouterConfig, routerConfig } from '../config.ts';
import type { PoolConfig } from '../options.ts';
import { ClientRouter } from './client-router.ts';

/** How long an unused router is kept. Applications often create and close standalone clients in quick succession. */
const LINGER_MS = 1_000;

interface Entry {
  readonly key: string;
  readonly router: ClientRouter;
  users: number;
  linger: NodeJS.Timeout | null;
}

const byKey = new Map<string, Entry>();
const byRouter = new WeakMap<ClientRouter, Entry>();
/** Cache of resolved options. All clients of a pool share one options object. */
const configs = new WeakMap<object, { readonly config: RouterConfig; readonly key: string }>();
const identities = new WeakMap<object, number>();
let lastIdentity = 0;

/** Returns the shared router for these options and increments its reference count. Each call must be matched by {@link releaseRouter} or {@link closeRouter}. */
export function retainRouter(options: PoolConfig): ClientRouter {
  const entry = entryFor(options);
  entry.users += 1;
  if (entry.linger !== null) clearTimeout(entry.linger);
  entry.linger = null;
  return entry.router;
}

/** Returns the shared router for these options without taking a reference. */
export function routerFor(options: PoolConfig): ClientRouter {
  return entryFor(options).router;
}

/** Drops a reference. The router is closed once it has been unused for `LINGER_MS`. */
export function releaseRouter(router: ClientRouter): void {
  const entry = byRouter.get(router);
  if (entry === undefined) return;
  entry.users -= 1;
  if (entry.users === 0) entry.linger = setTimeout(() => void close(entry), LINGER_MS).unref();
}

/** Drops a reference. If it was the last one, closes the router immediately and resolves when its connections are closed. */
export async function closeRouter(router: ClientRouter): Promise<void> {
  const entry = byRouter.get(router);
  if (entry === undefined) return;
  entry.users -= 1;
  if (entry.users === 0) await close(entry);
}

async function close(entry: Entry): Promise<void> {
  if (byKey.get(entry.key) === entry) byKey.delete(entry.key);
  await entry.router.stop();
}

function entryFor(options: PoolConfig): Entry {
  let known = configs.get(options);
  if (known === undefined) {
    const config = routerConfig(options);
    known = { config, key: JSON.stringify(config, identified) };
    configs.set(options, known);
  }
  let entry = byKey.get(known.key);
  if (entry === undefined) {
    entry = { key: known.key, router: new ClientRouter(known.config), users: 0, linger: null };
    byKey.set(known.key, entry);
    byRouter.set(entry.router, entry);
  }
  return entry;
}

/** JSON.stringify replacer that compares functions, such as password callbacks, by identity. */
function identified(_key: string, value: unknown): unknown {
  if (typeof value !== 'function') return value;
  let id = identities.get(value);
  if (id === undefined) {
    id = ++lastIdentity;
    identities.set(value, id);
  }
  return `function ${id}`;
}
