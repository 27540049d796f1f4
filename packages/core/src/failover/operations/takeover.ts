// The rule by which a copy may take the place of the server that it was made from (the "source"). An import, a standby
// cluster and a major upgrade each gather the facts in their own way, and word the verdict for their own command.

/** The observations of the source. Each objection is absent if the caller has seen no sign of it. */
export interface TakeoverFacts {
  /**
   * The last thing from the source that the copy is known to have, or null if nothing proves where its writes end:
   *
   * - `marker`: a transaction that the source has committed for this takeover.
   * - `shutdown`: a clean shutdown, since which no server of the source has accepted writes.
   * - `earlier-shutdown`: a clean shutdown, after which the source may have run unseen.
   * - `replica-position`: the position of a source that is itself a replica, and streams from its primary.
   */
  readonly end: 'marker' | 'shutdown' | 'earlier-shutdown' | 'replica-position' | null;
  /** The source has committed after `end`, or something there still can. */
  readonly hasWriters?: boolean;
  /** A server of the source runs, but cannot be asked. */
  readonly isUnreadable?: boolean;
  /** The source had a primary a moment ago, and may be about to have another. */
  readonly mayBeFailingOver?: boolean;
  /** The source has run while the copy could not follow it. */
  readonly hasRunUnfollowed?: boolean;
  /** WAL is known to exist that the copy does not have. */
  readonly lacksWal?: boolean;
}

/** The risks and facts that the operator has accepted or confirmed. */
export interface TakeoverConsent {
  /** The source may go on committing, so that the two diverge. */
  readonly acceptsSplit?: boolean;
  /** The source's last writes may be missing. */
  readonly acceptsLoss?: boolean;
  /** The source has not run since its shutdown. */
  readonly confirmsShutdown?: boolean;
}

export type TakeoverObjection =
  'writers' | 'unreadable' | 'failing-over' | 'ran-unfollowed' | 'lacks-wal' | 'no-end' | 'unconfirmed';

export type TakeoverVerdict =
  /** `basis` is the end up to which the copy has everything, or the risk that the operator has accepted instead. */
  | { readonly kind: 'ready'; readonly basis: NonNullable<TakeoverFacts['end']> | 'accepted-split' | 'accepted-loss' }
  | { readonly kind: 'refused'; readonly objection: TakeoverObjection };

/** Decides whether a copy may take over. Of several objections, it returns the one to resolve first. */
export function judgeTakeover(facts: TakeoverFacts, consent: TakeoverConsent = {}): TakeoverVerdict {
  const refuse = (objection: TakeoverObjection): TakeoverVerdict => ({ kind: 'refused', objection });
  const refuseLoss = (objection: TakeoverObjection): TakeoverVerdict =>
    consent.acceptsLoss ? { kind: 'ready', basis: 'accepted-loss' } : refuse(objection);
  if (facts.hasWriters || facts.isUnreadable)
    return consent.acceptsSplit
      ? { kind: 'ready', basis: 'accepted-split' }
      : refuse(facts.hasWriters ? 'writers' : 'unreadable');
  if (facts.mayBeFailingOver) return refuse('failing-over');
  if (facts.hasRunUnfollowed) return refuseLoss('ran-unfollowed');
  if (facts.lacksWal) return refuseLoss('lacks-wal');
  if (facts.end === null) return refuseLoss('no-end');
  if (facts.end === 'earlier-shutdown' && !consent.confirmsShutdown) return refuseLoss('unconfirmed');
  return { kind: 'ready', basis: facts.end };
}
