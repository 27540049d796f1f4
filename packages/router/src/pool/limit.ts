// The counters under one limit on connections: that of a pool, a role, a database or a server.

import type { ConnectionLimit } from '@understudy/core/routing';

/** The amounts that one connection adds to the counters of each of its limits. */
export interface ConnectionCounts {
  readonly used: number;
  readonly idle: number;
  readonly fallbackReads: number;
  /** Admitted pins, and those of them whose connection has been set aside. */
  readonly pins: number;
  readonly settledPins: number;
}

export const NO_COUNTS: ConnectionCounts = { used: 0, idle: 0, fallbackReads: 0, pins: 0, settledPins: 0 };

interface LimitRules {
  readonly allowsReservedSlots?: boolean;
  readonly getReserve?: (max: number) => number;
}

class Limit implements ConnectionLimit, ConnectionCounts {
  /** The name of the setting, for error messages. */
  readonly setting: string;
  readonly allowsReservedSlots: boolean;
  /** Resolve when the backends of closed connections have exited. Their room is given away, but not used before. */
  readonly exits: Set<Promise<unknown>> = new Set();
  readonly #getMax: () => number;
  readonly #rules: LimitRules;
  max = 0;
  /** The last part of `max`, which `mayUseReserve` guards. */
  reserve = 0;
  used = 0;
  idle = 0;
  fallbackReads = 0;
  pins = 0;
  settledPins = 0;

  constructor(setting: string, getMax: () => number, rules: LimitRules) {
    this.setting = setting;
    this.#getMax = getMax;
    this.#rules = rules;
    this.allowsReservedSlots = rules.allowsReservedSlots ?? false;
    this.updateMax();
  }

  /** See `mayUseReserve`. */
  get inUse(): number {
    return this.used - this.idle - this.settledPins;
  }

  /** True if the limit has been reached, and no idle connection can make room under it. */
  get isFull(): boolean {
    return this.used - this.idle >= this.max;
  }

  /** Must be called when an input of `getMax` has changed. */
  updateMax(): void {
    this.max = this.#getMax();
    this.reserve = this.#rules.getReserve?.(this.max) ?? 0;
  }
}

export type CountedLimit = Readonly<Limit>;

export const createLimit = (setting: string, getMax: () => number, rules: LimitRules = {}): CountedLimit =>
  new Limit(setting, getMax, rules);

/** Records under each limit that one connection's counts have changed. */
export function recount(limits: readonly CountedLimit[], before: ConnectionCounts, after: ConnectionCounts): void {
  for (const limit of limits as readonly Limit[]) {
    limit.used += after.used - before.used;
    limit.idle += after.idle - before.idle;
    limit.fallbackReads += after.fallbackReads - before.fallbackReads;
    limit.pins += after.pins - before.pins;
    limit.settledPins += after.settledPins - before.settledPins;
  }
}

/** Makes the next connections under these limits wait for `exit`, if they need its room. */
export function recordExit(limits: readonly CountedLimit[], exit: Promise<unknown>): void {
  for (const { exits } of limits) {
    exits.add(exit);
    void exit.then(() => exits.delete(exit));
  }
}

/** Returns true if a pool is above one of its limits, because it uses reserved slots or the limit was lowered. */
export function isOverLimit({ limits }: { readonly limits: readonly ConnectionLimit[] }): boolean {
  for (const { used, max } of limits) if (used > max) return true;
  return false;
}
