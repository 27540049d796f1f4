// Preserves the rows of unlogged tables across a switchover. Replicas do not have them, so the tables are made LOGGED before the switchover and UNLOGGED again afterwards.

import type { MemberId } from '@understudy/core/cluster';
import type { MemberStatus } from '../api/types.ts';
import type { Endpoint } from '../postgres/connection.ts';
import { listUnlogged, namesOf, setLogged, type Unlogged } from '../postgres/unlogged.ts';
import type { Desk } from './desk.ts';
import type { EventLog } from './event-log.ts';

/** After the tables were written to the WAL, wait (up to a timeout) until a replica is within this lag. The switchover would refuse a replica that is far behind. */
const CLOSE_BYTES = 1024 ** 2;
const CATCH_UP_MS = 30_000;

/** Replicates unlogged tables before a planned change of the primary, where possible, and makes them unlogged again afterwards. */
export class UnloggedTables {
  readonly #desk: Desk;
  readonly #events: EventLog;
  readonly #primary: () => Endpoint | null;

  /** `primary` returns the superuser endpoint of the running primary, or null if there is none. */
  constructor(desk: Desk, events: EventLog, primary: () => Endpoint | null) {
    this.#desk = desk;
    this.#events = events;
    this.#primary = primary;
  }

  /** Runs `change` with the unlogged tables temporarily logged. Tables that cannot be converted lose their rows and are named in an event; the change runs regardless. */
  async keepDuring<T>(to: MemberId | null, change: () => Promise<T>): Promise<T> {
    const logged = await this.#log(to);
    try {
      return await change();
    } finally {
      if (logged.length > 0) await this.#unlog(logged);
    }
  }

  async #log(to: MemberId | null): Promise<readonly Unlogged[]> {
    const endpoint = this.#primary();
    const { paused, intent } = this.#desk.state;
    if (endpoint === null || paused !== null || intent !== null) return [];
    const { kept, lost } = await listUnlogged(endpoint).catch(() => ({ kept: [], lost: [] }));
    if (kept.length + lost.length === 0) return [];
    const logged = await setLogged(endpoint, kept, 'LOGGED');
    const left = [...kept, ...lost].filter(each => !logged.includes(each));
    if (left.length > 0) this.#say(`The next primary will not have the rows of ${namesOf(left)}: unlogged, and too large or locked.`);
    const isClose = ({ id, role, lagBytes }: MemberStatus): boolean =>
      role === 'replica' && (to === null || id === to) && lagBytes !== null && lagBytes < CLOSE_BYTES;
    const isReady = (): boolean => this.#desk.status.members.some(isClose);
    await this.#desk.until(isReady, 'A replica that has the tables', CATCH_UP_MS).catch(() => undefined);
    return logged;
  }

  async #unlog(logged: readonly Unlogged[]): Promise<void> {
    const endpoint = this.#primary();
    const done = endpoint === null ? [] : await setLogged(endpoint, logged, 'UNLOGGED');
    const left = logged.filter(each => !done.includes(each));
    if (left.length > 0) this.#say(`${namesOf(left)}: unlogged before, and logged now. ALTER … SET UNLOGGED changes that.`);
  }

  #say(message: string): void {
    const term = this.#desk.state.rule?.term ?? null;
    this.#events.append({ atMs: Date.now(), kind: 'decision', member: null, term, message, inputs: {} });
  }
}
