// Tracks pins. A pin is state that ties a session to its backend on the primary, such as a temporary table, an advisory
// lock or a LISTEN. A pinned session keeps its connection between transactions. The router infers pins from the SQL and
// confirms them with an audit, which is a query for the session state that the backend holds.

import type { BackendPinReason } from '@understudy/core/recovery';
import type { SessionEffect } from '@understudy/core/sql';
import { pinCreatedBy, pinsSessionToBackend } from '../requests/description/statements.ts';

/** The session state that an audit found on a backend. */
export interface SessionAuditResult {
  readonly pins: readonly BackendPinReason[];
  readonly channels: readonly string[];
  /**
   * The built-in and extension settings that were set in the session. Custom settings are in `customSettings`, because
   * pg_settings does not list them.
   */
  readonly settings: ReadonlyMap<string, string>;
  /** The values of the custom settings that the audit queried by name. Settings without a value are absent. */
  readonly customSettings: ReadonlyMap<string, string>;
  /** True if the backend has protocol-level prepared statements. */
  readonly hasPreparedStatements: boolean;
}

/** State that no command undoes. It lasts until the backend exits. */
const PERMANENT_PINS: readonly BackendPinReason[] = [
  'a random seed',
  'loaded libraries',
  'state of an extension',
  'its process ID',
  'what ends with its connection',
];
/** State that reads can observe. While the session has any of it, its reads must stay on the primary. */
const PINS_VISIBLE_TO_READS: ReadonlySet<BackendPinReason> = new Set<BackendPinReason>([
  'temporary objects',
  'settings that cannot be known',
  'a random seed',
  'loaded libraries',
  'state of an extension',
  'its process ID',
]);
/** State that an audit cannot detect. It is assumed to exist once a statement that creates it has run. */
const UNAUDITABLE_PINS: ReadonlySet<BackendPinReason> = new Set<BackendPinReason>([
  'settings that cannot be known',
  ...PERMANENT_PINS,
]);

/**
 * The pins of one session. A statement that may create or drop a pin sets `needsAudit`. The audit at the end of the
 * transaction then finds the actual state, which accounts for rollbacks and for changes made inside functions.
 */
export class BackendPins {
  readonly #pins = new Set<BackendPinReason>();
  /** Channels that the session listens on. */
  #channels: ReadonlySet<string> = NO_CHANNELS;
  /** Channels that the session may have been listening on when the open transaction began. */
  #channelsAtTransactionStart: ReadonlySet<string> = NO_CHANNELS;
  /** True if the backend must be audited before another session may use it. */
  needsAudit = false;

  /** True if the session must stay on its backend. */
  isPinned = false;
  /** True if the session has a pin that reads can observe, so that they must run on its backend too. */
  requiresReadsOnPrimary = false;
  /** True if no cleanup can make the backend fit for another client. */
  preventsBackendReuse = false;

  /** Each method that changes the pins or the channels ends with this. */
  summarize(): void {
    this.isPinned = this.#pins.size > 0 || this.#channels.size > 0;
    this.requiresReadsOnPrimary = this.reasons.some(pin => PINS_VISIBLE_TO_READS.has(pin));
    this.preventsBackendReuse = this.reasons.some(pin => UNAUDITABLE_PINS.has(pin));
  }

  requireAudit(): void {
    this.needsAudit = true;
  }

  add(pin: BackendPinReason): void {
    this.#pins.add(pin);
    this.summarize();
  }

  /** Applies a statement's effect immediately and conservatively. A later audit corrects the result. */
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
    this.summarize();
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
    this.summarize();
  }

  /**
   * Records the end of a transaction. If the outcome is unknown, the session keeps both the old and the new LISTEN
   * channels until the next audit, because extra notifications are safer than missed ones.
   */
  recordTransactionEnd(outcome: 'committed' | 'unknown'): void {
    if (this.#channels === this.#channelsAtTransactionStart) return;
    this.#channelsAtTransactionStart =
      outcome === 'committed' ? this.#channels : new Set([...this.#channelsAtTransactionStart, ...this.#channels]);
  }

  /**
   * Reverts every LISTEN and UNLISTEN of the open transaction, for example because the transaction was lost. Returns
   * true if there was anything to revert.
   */
  revertUncommittedChannels(): boolean {
    const hadChanges = this.#channels !== this.#channelsAtTransactionStart;
    this.#channels = this.#channelsAtTransactionStart;
    this.summarize();
    return hadChanges;
  }

  /** True if the session is pinned only for reasons that may never matter, and that no audit can confirm. */
  get arePrecautionary(): boolean {
    const isPrecaution = (pin: BackendPinReason): boolean =>
      pin === 'state of an extension' || pin === 'its process ID';
    return this.#pins.size > 0 && this.reasons.every(isPrecaution) && this.#channels.size === 0;
  }

  /**
   * True if a transaction on a replica could miss some of the session's state. Its FETCH and CLOSE may name a cursor on
   * the primary. Statements that use locks, channels or PREPARE move the transaction to the primary anyway.
   */
  get requiresTransactionsOnPrimary(): boolean {
    for (const pin of this.#pins) if (pin !== 'advisory locks' && pin !== 'statements prepared with SQL') return true;
    return false;
  }

  /** The pins that are lost with the backend, other than LISTEN. A process ID that has ended harms nobody. */
  get losses(): readonly BackendPinReason[] {
    return this.reasons.filter(pin => pin !== 'its process ID');
  }

  /** The pins other than LISTEN. */
  get reasons(): readonly BackendPinReason[] {
    return [...this.#pins];
  }

  /** True if a committed LISTEN may be in effect. */
  get isListening(): boolean {
    return this.#channelsAtTransactionStart.size > 0;
  }

  get channels(): ReadonlySet<string> {
    return this.#channels;
  }

  has(pin: BackendPinReason): boolean {
    return this.#pins.has(pin);
  }

  /** Forgets all pins and channels. Called after the backend was closed. */
  clear(): void {
    this.#pins.clear();
    this.#channels = NO_CHANNELS;
    this.#channelsAtTransactionStart = NO_CHANNELS;
    this.needsAudit = false;
    this.summarize();
  }

  /** Clears the pins after the backend was lost, and returns them. The channels are kept. */
  takeLostPins(): readonly BackendPinReason[] {
    const lost = this.losses;
    this.#pins.clear();
    this.needsAudit = false;
    this.summarize();
    return lost;
  }
}

const NO_CHANNELS: ReadonlySet<string> = new Set();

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
