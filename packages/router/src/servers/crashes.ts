import { performance } from 'node:perf_hooks';
import type { Address } from '@understudy/core/routing';

/**
 * When one process of a server crashes, or the system kills it for memory, PostgreSQL ends all its sessions and tells them why (57P02; quickdie() in postgres.c),
 * all but the one that crashed, which has no time for a word. What that one ran may be the cause: on another server it would do the same.
 */
const told = new Map<string, number>();
/** Connections that ended without a word, by address: more than one at a time means that the whole server is gone. */
const silent = new Map<string, number[]>();

const MAX_ADDRESSES = 1_000;
/** The others are told within this time. */
const WITHIN_MS = 250;
const LOOK_MS = 10;

const keyOf = ({ host, port }: Address): string => `${host}:${port}`;

function note<T>(map: Map<string, T>, key: string, value: T): void {
  if (map.size >= MAX_ADDRESSES) map.delete(map.keys().next().value as string);
  map.set(key, value);
}

/** A session was told that another process has crashed. */
export function noteCrash(server: Address): void {
  note(told, keyOf(server), performance.now());
}

/** A session ended without a word. */
export function noteSilence(server: Address): void {
  const now = performance.now();
  const before = silent.get(keyOf(server)) ?? [];
  note(silent, keyOf(server), [...before.filter(atMs => now - atMs < WITHIN_MS), now]);
}

/**
 * Whether the connection that ended without a word at that moment (monotonic) was that of a process that crashed. Resolves when it is known.
 * `isReplaced`: another primary is open, which takes longer than a server needs to tell its sessions.
 */
export async function hasCrashed(server: Address, atMs: number, isReplaced: () => boolean): Promise<boolean> {
  const key = keyOf(server);
  for (let looks = 0; ; looks++) {
    if ((told.get(key) ?? 0) > atMs - WITHIN_MS) return true;
    const gone = (silent.get(key) ?? []).filter(other => Math.abs(other - atMs) < WITHIN_MS).length;
    // Not at the first look: a router that was held up may not have read what the others were told.
    if (gone > 1 || (looks > 1 && isReplaced()) || performance.now() - atMs > WITHIN_MS) return false;
    await new Promise(resolve => setTimeout(resolve, LOOK_MS));
  }
}
