// Tracks pins. A pin is state that ties a session to its backend on the primary, such as a temporary table, an advisory
// lock or a LISTEN. A pinned session keeps its connection between transactions. The router infers pins from the SQL.
// Where that leaves doubt, it runs an audit, which is a query for the session state that the backend holds.

import type { BackendPinReason } from '@understudy/core/continuity';
import type { SessionEffect } from '@understudy/sql';
import { pinCreatedBy } from '../requests/description/statements.ts';

/** The pins that an audit can detect. */
export const AUDITABLE_PINS = [
  'temporary objects',
  'advisory locks',
  'cursors with hold',
  'statements prepared with SQL',
] as const;
export type AuditablePin = (typeof AUDITABLE_PINS)[number];

/** The pins that an audit has found on a backend, of the kinds that it has looked for. */
export interface PinAuditResult {
  readonly kinds: readonly AuditablePin[];
  readonly pins: readonly AuditablePin[];
  readonly channels: readonly string[];
}

/** A known change in the number of the session's locks or held cursors. */
export interface PinCountChange {
  readonly pin: AuditablePin;
  readonly change: number;
}

/** State that no command undoes. It lasts until the backend exits. */
const PERMANENT_PINS: ReadonlySet<BackendPinReason> = new Set([
  'a random seed',
  'loaded libraries',
  'state of an extension',
  'its process ID',
  'what ends with its connection',
]);
/** State that reads can observe. While the session has any of it, its reads must stay on the primary. */
const PINS_VISIBLE_TO_READS: ReadonlySet<BackendPinReason> = new Set<BackendPinReason>([
  'temporary objects',
  'settings that cannot be known',
  'effects of SQL that is too long to analyze',
  'effects of SQL that the router cannot parse',
  'a random seed',
  'loaded libraries',
  'state of an extension',
  'its process ID',
]);
const isAuditable = (pin: BackendPinReason): pin is AuditablePin => AUDITABLE_PINS.includes(pin as AuditablePin);

/**
 * The pins of one session. Doubt about them is of two kinds.
 *
 * - `needsAudit`: the backend may have state that is not listed, or reads depend on the answer. The audit follows the
 *   transaction at once.
 * - `areUnconfirmed`: a listed pin may be gone. That endangers no other client, and a failover closes the session as if
 *   it had the pin, so the audit can wait until the connection is wanted.
 */
export class BackendPins {
  readonly #pins = new Set<BackendPinReason>();
  /** The number of locks or cursors behind a pin, if every statement that has changed it was counted. */
  readonly #counts = new Map<BackendPinReason, number>();
  /** The kinds of pins that the next audit must look for. */
  readonly #unverified = new Set<AuditablePin>();
  /** Channels that the session listens on. */
  #channels: ReadonlySet<string> = NO_CHANNELS;
  /** Channels that the session may have been listening on when the open transaction began. */
  #channelsAtTransactionStart: ReadonlySet<string> = NO_CHANNELS;
  /** True if the backend must be audited before another session may use it. */
  needsAudit = false;
  /** True if an audit may find that the session has fewer pins. */
  areUnconfirmed = false;
  /** Rises with each change, so that an audit in the background can tell whether its result is still valid. */
  version = 0;

  /** True if the session keeps its backend until the catalog shows what its requests have left there. */
  awaitsCatalog = false;
  /** True if the session has state on its backend. */
  hasState = false;
  /** True if the session must stay on its backend. */
  isPinned = false;
  /** True if the session has a pin that reads can observe, so that they must run on its backend too. */
  requiresReadsOnPrimary = false;
  /** True if no cleanup can make the backend fit for another client. */
  preventsBackendReuse = false;

  /** Each method that changes the pins or the channels ends with this. */
  summarize(): void {
    this.hasState = this.#pins.size > 0 || this.#channels.size > 0;
    this.isPinned = this.hasState || this.awaitsCatalog;
    this.areUnconfirmed = this.#unverified.size > 0;
    this.requiresReadsOnPrimary = this.reasons.some(pin => PINS_VISIBLE_TO_READS.has(pin));
    this.preventsBackendReuse = !this.reasons.every(isAuditable);
  }

  get unverifiedKinds(): readonly AuditablePin[] {
    return [...this.#unverified];
  }

  /** Stands in for an audit that has failed. */
  get worstAuditResult(): PinAuditResult {
    const kinds = this.unverifiedKinds;
    return { kinds, pins: kinds, channels: [...this.#channels, ...this.#channelsAtTransactionStart] };
  }

  /** Records that the backend may have gained pins of these kinds, or changed its channels or settings. */
  requireAudit(kinds: readonly BackendPinReason[] = []): void {
    this.needsAudit = true;
    this.doubt(kinds);
  }

  /** Records that the backend may have lost pins of these kinds. */
  doubt(kinds: readonly BackendPinReason[]): void {
    this.version += 1;
    for (const kind of kinds.filter(isAuditable)) {
      this.#counts.delete(kind);
      this.#unverified.add(kind);
    }
    this.summarize();
  }

  setAwaitsCatalog(awaits: boolean): void {
    this.awaitsCatalog = awaits;
    this.summarize();
  }

  add(pin: BackendPinReason): void {
    this.#pins.add(pin);
    this.summarize();
  }

  /** Applies a change that needs no audit, unless the session's earlier locks or cursors were not counted. */
  count({ pin, change }: PinCountChange): void {
    const before = this.#pins.has(pin) ? this.#counts.get(pin) : 0;
    if (before === undefined) return this.doubt(change < 0 ? [pin] : []);
    this.version += 1;
    this.#counts.set(pin, before + change);
    if (before + change > 0) this.#pins.add(pin);
    else this.#pins.delete(pin);
    this.summarize();
  }

  /** Applies an effect that a rollback may undo, or that may have happened any number of times. */
  applyEffect(effect: SessionEffect): void {
    const created = pinCreatedBy(effect);
    if (created !== null) {
      this.#pins.add(created);
      return PINS_VISIBLE_TO_READS.has(created) ? this.requireAudit([created]) : this.doubt([created]);
    }
    if (effect.kind === 'listen') {
      this.#channels = new Set([...this.#channels, effect.channel]);
      return this.requireAudit();
    }
    if (!this.isPinned) return;
    const isDiscardAll = effect.kind === 'discard' && effect.target === 'all';
    if (effect.kind === 'unlisten' || isDiscardAll) {
      const only = effect.kind === 'unlisten' ? effect.channel : null;
      this.#channels = only === null ? NO_CHANNELS : new Set([...this.#channels].filter(each => each !== only));
      this.requireAudit();
    }
    const released = isDiscardAll ? { pin: null, all: true } : findRelease(effect);
    const kinds = this.reasons.filter(pin => (isDiscardAll ? !PERMANENT_PINS.has(pin) : pin === released?.pin));
    if (kinds.length === 0) return;
    if (!released?.all) return this.doubt(kinds);
    for (const pin of kinds) this.#pins.delete(pin);
    this.requireAudit(kinds);
  }

  /** Replaces the assumed state with the result of an audit. */
  applyAudit({ kinds, pins, channels }: PinAuditResult): void {
    for (const kind of kinds) {
      this.#pins.delete(kind);
      this.#counts.delete(kind);
      this.#unverified.delete(kind);
    }
    for (const pin of pins) this.#pins.add(pin);
    this.#channels = channels.length === 0 ? NO_CHANNELS : new Set(channels);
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
    return this.awaitsCatalog;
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
    this.#channels = NO_CHANNELS;
    this.#channelsAtTransactionStart = NO_CHANNELS;
    this.takeLostPins();
  }

  /** Clears the pins after the backend was lost, and returns them. The channels are kept. */
  takeLostPins(): readonly BackendPinReason[] {
    const lost = this.losses;
    this.#pins.clear();
    this.#counts.clear();
    this.#unverified.clear();
    this.needsAudit = this.awaitsCatalog = false;
    this.summarize();
    return lost;
  }
}

const NO_CHANNELS: ReadonlySet<string> = new Set();

/** Returns the kind of pin of which the effect releases one or all, or null. */
function findRelease(effect: SessionEffect): { readonly pin: AuditablePin; readonly all: boolean } | null {
  switch (effect.kind) {
    case 'advisory-unlock':
      return { pin: 'advisory locks', all: effect.all };
    case 'deallocate':
      return { pin: 'statements prepared with SQL', all: effect.name === null };
    case 'close-cursor':
      return { pin: 'cursors with hold', all: effect.name === null };
    case 'discard':
      return effect.target === 'temp' ? { pin: 'temporary objects', all: true } : null;
    default:
      return null;
  }
}
