// Tracks pins: the state that ties a session to its backend on the primary, such as temporary tables, advisory locks
// and LISTEN. A pinned session keeps its connection between transactions. The router infers pins from SQL, and confirms
// them with an audit, a query that asks the backend which state it holds.

import type { SessionEffect } from '@understudy/core/sql';

/**
 * A kind of session state that lives on the session's backend and cannot be recreated elsewhere. It is lost with the
 * primary. The values are shown to the client in error messages.
 */
export type BackendPinReason =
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
export interface SessionAuditResult {
  readonly pins: readonly BackendPinReason[];
  readonly channels: readonly string[];
  /** Every setting that was set in the session. */
  readonly settings: ReadonlyMap<string, string>;
  /** The requested custom settings that have a value. */
  readonly customSettings: ReadonlyMap<string, string>;
  /** The backend has protocol-level prepared statements. */
  readonly hasPreparedStatements: boolean;
}

/** State that no command undoes. It lasts until the backend exits. */
const PERMANENT_PINS: readonly BackendPinReason[] = [
  'a random seed',
  'loaded libraries',
  'what ends with its connection',
];
/** State that reads can observe. While the session has any of it, its reads must stay on the primary. */
const PINS_VISIBLE_TO_READS: ReadonlySet<BackendPinReason> = new Set<BackendPinReason>([
  'temporary objects',
  'settings that cannot be known',
  'a random seed',
  'loaded libraries',
]);
/** State that an audit cannot detect. It is assumed to exist once a statement that creates it has run. */
const UNAUDITABLE_PINS: ReadonlySet<BackendPinReason> = new Set<BackendPinReason>([
  'settings that cannot be known',
  'sequence values',
  ...PERMANENT_PINS,
]);

/**
 * The pins of one session. A statement that may create or drop such state sets `needsAudit`. The audit at the end of
 * the transaction then finds the actual state, including changes that were rolled back or made inside a function.
 */
export class BackendPins {
  readonly #pins = new Set<BackendPinReason>();
  /** Channels that the session listens on. They can be restored on a new primary. */
  #channels: ReadonlySet<string> = NO_CHANNELS;
  /** Channels that the session may have been listening on when the open transaction began. */
  #channelsAtTransactionStart: ReadonlySet<string> = NO_CHANNELS;
  /** The backend must be audited before it can be shared again. */
  needsAudit = false;

  add(pin: BackendPinReason): void {
    this.#pins.add(pin);
  }

  /** Applies a statement's effect immediately and conservatively, until an audit corrects it. */
  applyEffect(effect: SessionEffect): void {
    const wasPinned = this.isPinned;
    const pin = pinCreatedBy(effect);
    if (pin !== null) this.#pins.add(pin);
    if (effect.kind === 'listen') this.#channels = new Set([...this.#channels, effect.channel]);
    if (effect.kind === 'unlisten') {
      this.#channels =
        effect.channel === null ? NO_CHANNELS : new Set([...this.#channels].filter(c => c !== effect.channel));
    }
    if (effect.kind === 'discard') this.#discard(effect.target);
    const clearedPin = pinClearedBy(effect);
    if (clearedPin !== null) this.#pins.delete(clearedPin);
    if (pinsSessionToBackend(effect) || (wasPinned && mayReleasePin(effect))) this.needsAudit = true;
  }

  #discard(target: 'all' | 'plans' | 'sequences' | 'temp'): void {
    switch (target) {
      case 'all': {
        this.#channels = NO_CHANNELS;
        const remaining = PERMANENT_PINS.filter(pin => this.#pins.has(pin));
        this.#pins.clear();
        for (const pin of remaining) this.#pins.add(pin);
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
  applyAudit(audit: Pick<SessionAuditResult, 'pins' | 'channels'>): void {
    for (const pin of this.#pins) if (!UNAUDITABLE_PINS.has(pin)) this.#pins.delete(pin);
    for (const pin of audit.pins) this.#pins.add(pin);
    this.#channels = audit.channels.length === 0 ? NO_CHANNELS : new Set(audit.channels);
    this.#channelsAtTransactionStart = this.#channels;
    this.needsAudit = false;
  }

  /**
   * Records the end of a transaction. If its outcome is unknown, the session keeps the channels from both before and
   * after the transaction until the next audit, because extra notifications are safer than missed ones.
   */
  recordTransactionEnd(outcome: 'committed' | 'unknown'): void {
    if (this.#channels === this.#channelsAtTransactionStart) return;
    this.#channelsAtTransactionStart =
      outcome === 'committed' ? this.#channels : new Set([...this.#channelsAtTransactionStart, ...this.#channels]);
  }

  /**
   * Reverts every LISTEN and UNLISTEN since the last end of a transaction, for example when the open one is lost.
   * Returns true if there was any.
   */
  revertUncommittedChannels(): boolean {
    const hadChanges = this.#channels !== this.#channelsAtTransactionStart;
    this.#channels = this.#channelsAtTransactionStart;
    return hadChanges;
  }

  /** True if no cleanup can make the backend fit for another client. */
  get preventsBackendReuse(): boolean {
    return PERMANENT_PINS.some(pin => this.#pins.has(pin)) || this.#pins.has('settings that cannot be known');
  }

  /** True if the session must stay on its backend. */
  get isPinned(): boolean {
    return this.#pins.size > 0 || this.#channels.size > 0;
  }

  /** True if the backend holds session state other than LISTEN channels. */
  get hasBackendState(): boolean {
    return this.#pins.size > 0;
  }

  /** True if reads must run on the session's backend too. */
  get requiresReadsOnPrimary(): boolean {
    for (const pin of this.#pins) if (PINS_VISIBLE_TO_READS.has(pin)) return true;
    return false;
  }

  /** The pins as a human-readable list. */
  get description(): string {
    return [...this.#pins].join(', ');
  }

  get channels(): ReadonlySet<string> {
    return this.#channels;
  }

  has(pin: BackendPinReason): boolean {
    return this.#pins.has(pin);
  }

  /** Forgets all pins and channels, after the backend was closed. */
  clear(): void {
    this.#pins.clear();
    this.#channels = NO_CHANNELS;
    this.#channelsAtTransactionStart = NO_CHANNELS;
    this.needsAudit = false;
  }

  /**
   * Clears the pins after the backend was lost, but keeps the channels. Returns a human-readable list of what was lost,
   * or '' if nothing was.
   */
  clearAndDescribeLostState(): string {
    const lost = this.description;
    this.#pins.clear();
    this.needsAudit = false;
    return lost;
  }
}

const NO_CHANNELS: ReadonlySet<string> = new Set();

/** Returns true if the effect pins the session to its connection. */
export const pinsSessionToBackend = (effect: SessionEffect): boolean =>
  effect.kind === 'listen' || pinCreatedBy(effect) !== null;

function pinCreatedBy(effect: SessionEffect): BackendPinReason | null {
  switch (effect.kind) {
    case 'temporary-object':
      return 'temporary objects';
    case 'advisory-lock':
      return effect.scope === 'session' ? 'advisory locks' : null;
    case 'prepare':
      return 'statements prepared with SQL';
    case 'declare-cursor':
      return effect.withHold ? 'cursors with hold' : null;
    case 'read-sequence-state':
      return 'sequence values';
    case 'random-seed':
      return 'a random seed';
    case 'load':
      return 'loaded libraries';
    case 'pin-backend':
      return 'what ends with its connection';
    default:
      return null;
  }
}

/** Returns the pin that the effect removes entirely, or null. */
function pinClearedBy(effect: SessionEffect): BackendPinReason | null {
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

function mayReleasePin(effect: SessionEffect): boolean {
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
