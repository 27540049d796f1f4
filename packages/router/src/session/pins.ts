// Tracks the state that pins a session to its backend on the primary, such as temporary tables, advisory locks and LISTEN. A pinned session keeps its connection between transactions.

import type { SessionEffect } from '@understudy/core/sql';

/** A kind of session state that lives on the session's backend and cannot be recreated elsewhere. It is lost with the primary. */
export type Pin =
  | 'temporary objects'
  | 'advisory locks'
  | 'cursors with hold'
  | 'statements prepared with SQL'
  | 'settings that cannot be known'
  | 'sequence values'
  | 'a random seed'
  | 'loaded libraries'
  | 'what ends with its connection';

/** The session state that an audit found on a backend. */
export interface Findings {
  readonly pins: readonly Pin[];
  readonly channels: readonly string[];
  /** Every setting that was set in the session. */
  readonly settings: ReadonlyMap<string, string>;
  /** The requested custom settings that have a value. */
  readonly custom: ReadonlyMap<string, string>;
  /** The backend has protocol-level prepared statements. */
  readonly hasStatements: boolean;
}

/** State that no command undoes. It lasts until the backend exits. */
const UNTIL_THE_END: readonly Pin[] = ['a random seed', 'loaded libraries', 'what ends with its connection'];
/** State that reads can observe, so that they must stay on the primary. */
const SEEN_BY_READS: ReadonlySet<Pin> = new Set<Pin>([
  'temporary objects',
  'settings that cannot be known',
  'a random seed',
  'loaded libraries',
]);
/** State that an audit cannot detect. The statement that creates it is taken at face value. */
const NOT_AUDITED: ReadonlySet<Pin> = new Set<Pin>(['settings that cannot be known', 'sequence values', ...UNTIL_THE_END]);

/** The pins of one session. A statement that may create or drop such state sets `needsAudit`. The audit at the end of the transaction then finds the actual state, including changes that were rolled back or made inside a function. */
export class Pins {
  readonly #pins = new Set<Pin>();
  /** Channels that the session listens on. They can be restored on a new primary. */
  #channels: ReadonlySet<string> = NO_CHANNELS;
  /** Channels that the session may have been listening on when the open transaction began. */
  #channelsBefore: ReadonlySet<string> = NO_CHANNELS;
  /** The backend must be audited before it can be shared again. */
  inDoubt = false;

  add(pin: Pin): void {
    this.#pins.add(pin);
  }

  /** Applies a statement's effect immediately and conservatively, until an audit corrects it. */
  note(effect: SessionEffect): void {
    const held = this.holds;
    const pin = pinOf(effect);
    if (pin !== null) this.#pins.add(pin);
    if (effect.kind === 'listen') this.#channels = new Set([...this.#channels, effect.channel]);
    if (effect.kind === 'unlisten') {
      this.#channels = effect.channel === null ? NO_CHANNELS : new Set([...this.#channels].filter(c => c !== effect.channel));
    }
    if (effect.kind === 'discard') this.#discard(effect.target);
    const all = dropsAll(effect);
    if (all !== null) this.#pins.delete(all);
    if (isPinning(effect) || (held && mayRelease(effect))) this.inDoubt = true;
  }

  #discard(target: 'all' | 'plans' | 'sequences' | 'temp'): void {
    switch (target) {
      case 'all': {
        this.#channels = NO_CHANNELS;
        const left = UNTIL_THE_END.filter(pin => this.#pins.has(pin));
        this.#pins.clear();
        for (const pin of left) this.#pins.add(pin);
        return;
      }
      case 'temp':
        this.#pins.delete('temporary objects');
        return;
      case 'sequences':
        this.#pins.delete('sequence values');
        return;
      case 'plans':
        return;
    }
  }

  /** Replaces the assumed state with the result of an audit. */
  settle(findings: Pick<Findings, 'pins' | 'channels'>): void {
    for (const pin of this.#pins) if (!NOT_AUDITED.has(pin)) this.#pins.delete(pin);
    for (const pin of findings.pins) this.#pins.add(pin);
    this.#channels = findings.channels.length === 0 ? NO_CHANNELS : new Set(findings.channels);
    this.#channelsBefore = this.#channels;
    this.inDoubt = false;
  }

  /** Records the end of a transaction. If its outcome is unknown, the channels from before and after it are both kept until an audit: extra notifications are safer than missed ones. */
  transactionEnded(outcome: 'committed' | 'unknown'): void {
    if (this.#channels === this.#channelsBefore) return;
    this.#channelsBefore = outcome === 'committed' ? this.#channels : new Set([...this.#channelsBefore, ...this.#channels]);
  }

  /** Reverts every LISTEN and UNLISTEN since the last end of a transaction, for example when the open one is lost. Returns true if there was any. */
  keepChannels(): boolean {
    const hadOne = this.#channels !== this.#channelsBefore;
    this.#channels = this.#channelsBefore;
    return hadOne;
  }

  /** True if no cleanup can make the backend fit for another client. */
  get spoilBackend(): boolean {
    return UNTIL_THE_END.some(pin => this.#pins.has(pin)) || this.#pins.has('settings that cannot be known');
  }

  /** True if the session must stay on its backend. */
  get holds(): boolean {
    return this.#pins.size > 0 || this.#channels.size > 0;
  }

  /** True if the backend holds session state other than LISTEN channels. */
  get holdsState(): boolean {
    return this.#pins.size > 0;
  }

  /** True if reads must run on the session's backend too. */
  get holdReads(): boolean {
    for (const pin of this.#pins) if (SEEN_BY_READS.has(pin)) return true;
    return false;
  }

  /** The pins as a human-readable list. */
  get list(): string {
    return [...this.#pins].join(', ');
  }

  get channels(): ReadonlySet<string> {
    return this.#channels;
  }

  has(pin: Pin): boolean {
    return this.#pins.has(pin);
  }

  /** Forgets all pins and channels, after the backend was closed. */
  drop(): void {
    this.#pins.clear();
    this.#channels = NO_CHANNELS;
    this.#channelsBefore = NO_CHANNELS;
    this.inDoubt = false;
  }

  /** Clears the pins after the backend was lost, but keeps the channels. Returns a human-readable list of what was lost, or '' if nothing was. */
  takeLost(): string {
    const lost = this.list;
    this.#pins.clear();
    this.inDoubt = false;
    return lost;
  }
}

const NO_CHANNELS: ReadonlySet<string> = new Set();

/** Returns true if the effect pins the session to its connection. */
export const isPinning = (effect: SessionEffect): boolean => effect.kind === 'listen' || pinOf(effect) !== null;

function pinOf(effect: SessionEffect): Pin | null {
  switch (effect.kind) {
    case 'temporary-object':
      return 'temporary objects';
    case 'advisory-lock':
      return effect.scope === 'session' ? 'advisory locks' : null;
    case 'prepare':
      return 'statements prepared with SQL';
    case 'declare-cursor':
      return effect.hold ? 'cursors with hold' : null;
    case 'read-sequence-state':
      return 'sequence values';
    case 'random-seed':
      return 'a random seed';
    case 'load':
      return 'loaded libraries';
    case 'bind':
      return 'what ends with its connection';
    default:
      return null;
  }
}

/** Returns the pin that the effect removes entirely, or null. */
function dropsAll(effect: SessionEffect): Pin | null {
  switch (effect.kind) {
    case 'advisory-unlock':
      return effect.all ? 'advisory locks' : null;
    case 'deallocate':
      return effect.name === null ? 'statements prepared with SQL' : null;
    case 'close-cursor':
      return effect.name === null ? 'cursors with hold' : null;
    default:
      return null;
  }
}

function mayRelease(effect: SessionEffect): boolean {
  switch (effect.kind) {
    case 'unlisten':
    case 'advisory-unlock':
    case 'deallocate':
    case 'close-cursor':
    case 'discard':
      return true;
    default:
      return false;
  }
}
