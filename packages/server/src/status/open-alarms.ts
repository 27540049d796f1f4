// Remembers the alarms whose beginning was reported and whose end was not, and keeps flickering ones open.

/** An alarm that returns within this time has not ended. */
const QUIET_MS = 3000;
/** An alarm that has ended this often within the window is flapping, and must stay away for longer. */
const FLAPPING = { endings: 3, windowMs: 1_800_000, quietMs: 300_000 } as const;

export interface OpenAlarm<Alarm> {
  readonly key: string;
  /** The value with which the alarm began. */
  readonly alarm: Alarm;
  readonly beganAtMs: number;
  seenAtMs: number;
}

/** All times are from one monotonic clock. */
export class OpenAlarms<Alarm> {
  readonly #open = new Map<string, OpenAlarm<Alarm>>();
  #endings: readonly { readonly key: string; readonly atMs: number }[] = [];

  /** Records that the alarm is raised. Returns true if this is its beginning. */
  see(key: string, alarm: Alarm, nowMs: number): boolean {
    const known = this.#open.get(key);
    if (known) known.seenAtMs = nowMs;
    else this.#open.set(key, { key, alarm, beganAtMs: nowMs, seenAtMs: nowMs });
    return known === undefined;
  }

  get all(): readonly OpenAlarm<Alarm>[] {
    return [...this.#open.values()];
  }

  /** Returns the alarms that have been away for long enough to end. They stay open until `end`. */
  listGone(nowMs: number): readonly OpenAlarm<Alarm>[] {
    this.#endings = this.#endings.filter(({ atMs }) => nowMs - atMs < FLAPPING.windowMs);
    return this.all.filter(({ key, seenAtMs }) => {
      const isFlapping = this.#endings.filter(ending => ending.key === key).length >= FLAPPING.endings;
      return nowMs - seenAtMs >= (isFlapping ? FLAPPING.quietMs : QUIET_MS);
    });
  }

  end(key: string, nowMs: number): void {
    this.#open.delete(key);
    this.#endings = [...this.#endings, { key, atMs: nowMs }];
  }
}
