// Speculative reads on a session's own connection (see speculative-reads.ts). The connection holds back its
// input until the read's probe is answered. A fresh response then takes the usual path, whatever its size. A stale one
// is discarded, and the read is routed again.

import { performance } from 'node:perf_hooks';
import type { MemberId } from '@understudy/core/cluster';
import type { ConsistencyLevel, ReadRoutingOptions } from '@understudy/core/routing';
import type { BackendConnection } from '../backend/connection.ts';
import type { SessionComponents } from '../frontend/session-components.ts';
import { type ClientRequest } from '../requests/client-request.ts';
import { describeRequest, getLastDescription } from '../requests/description/describe-request.ts';
import type { InFlightRequest } from '../state/in-flight-request.ts';
import type { SpeculativeRead } from './speculative-reads.ts';

type Components = SessionComponents<'context' | 'state' | 'inFlight' | 'backends'>;

/** A stale read that runs for longer than this is stopped, at the price of its connection. */
const MAX_STALE_RUN_MS = 50;

const STALE = { kind: 'stale' } as const;

/** Plans a session's speculative reads, and validates those that are not on a lane. */
export class SessionSpeculation {
  readonly #components: Components;
  #pending: { readonly read: SpeculativeRead; readonly entry: InFlightRequest } | null = null;

  constructor(components: Components) {
    this.#components = components;
  }

  /** The read in flight that has not been validated yet. All requests behind it share its outcome. */
  get pendingRead(): SpeculativeRead | null {
    return this.#pending !== null && this.#pending.entry === this.#components.inFlight.head ? this.#pending.read : null;
  }

  /** See `SpeculativeReads.plan`. The read must have its barrier, and no request may be in flight. */
  plan(request: ClientRequest, options: ReadRoutingOptions, onlyId: MemberId | null = null): SpeculativeRead | null {
    if (!this.#canDiscard(request)) return null;
    const { context, state } = this.#components;
    let usualMs = 0;
    for (const { runStats } of request.texts) usualMs += runStats.meanDurationMs;
    const read = context.speculativeReads.plan(
      options,
      request.progress.readWait!,
      state.consistencyState,
      usualMs,
      onlyId,
    );
    // A report counts as a query, after which SET TRANSACTION would fail.
    const isBeforeFirstQuery =
      state.hasBackendTransaction && !state.transaction?.hasRunQuery && !describeRequest(request).takesSnapshot;
    return read?.needsReport && isBeforeFirstQuery ? null : read;
  }

  /** Like {@link plan}, for a connection that the session already has. */
  planOn({ member }: BackendConnection, request: ClientRequest, level: ConsistencyLevel): SpeculativeRead | null {
    const placement = { role: '', isLong: false, avoidedReplicaId: null, batchReplicaId: null };
    return this.plan(
      request,
      { ...placement, preference: 'auto', level, waitedMs: 0, nowMs: performance.now() },
      member,
    );
  }

  /** Returns true if whatever proves the pending read fresh also proves this autocommit read fresh. */
  covers(request: ClientRequest, level: ConsistencyLevel): boolean {
    const { consistencyState, status } = this.#components.state;
    const neededId = Math.max(request.progress.readWait!.barrier.probeId, consistencyState.primaryProbeId);
    const read = this.pendingRead;
    return (
      read !== null &&
      neededId <= read.probeId &&
      level.kind !== 'bounded' &&
      status === 'I' &&
      this.#canDiscard(request)
    );
  }

  /** Returns true if the request can run again, and a run on a stale replica leaves nothing that a rollback keeps. */
  #canDiscard(request: ClientRequest): boolean {
    const { context, state } = this.#components;
    const { sideEffects, onlyReads, isSetup } = getLastDescription(request);
    if (!request.complete || request.bytes > context.options.maxBatchBytes || sideEffects !== 'nothing') return false;
    if (state.status !== 'T') return onlyReads && state.status === 'I';
    if (state.isTransactionMovable) return onlyReads || isSetup;
    // Once it is open, any other transaction may keep the stale snapshot, or be unable to start again.
    return onlyReads && state.transaction?.place.kind === 'deferred';
  }

  /** Call this before anything of the read is queued on the connection, including its BEGIN. */
  beforeSend(read: SpeculativeRead, connection: BackendConnection): void {
    if (read.needsReport)
      this.#components.context.speculativeReads.requestReport(read, connection, () => this.#validate(read));
  }

  /** Call this once the read is in flight. */
  afterSend(read: SpeculativeRead, entry: InFlightRequest): void {
    const { context, inFlight } = this.#components;
    const { connection } = entry;
    this.#pending = { read, entry };
    const probe = context.speculativeReads.waitForProbe(read);
    // Only a read with a report has no probe to wait for. The report precedes the response, and validates it.
    if (probe === null) return;
    const release = connection.holdInput(heldMs => {
      if (this.pendingRead === read) inFlight.discountWait(heldMs);
      if (!read.needsReport) this.#validate(read);
    });
    void probe.then(release);
  }

  #validate(read: SpeculativeRead): void {
    if (this.pendingRead !== read) return;
    const { context, inFlight, backends } = this.#components;
    const { connection, request } = this.#pending!.entry;
    this.#pending = null;
    if (connection.isLost || context.speculativeReads.validate(read)) return;
    context.stats.countRetry('stale');
    // The names of custom settings survive a rollback.
    connection.record({ kind: 'settings-defined', names: describeRequest(request).checkout.definedSettingNames });
    inFlight.markForRetry(STALE);
    const { last } = inFlight;
    const stop = (): void => {
      if (inFlight.last !== last || connection.isLost) return;
      backends.detach(connection);
      connection.abort();
      inFlight.retryAll(STALE, connection);
    };
    setTimeout(stop, MAX_STALE_RUN_MS + context.positions.getRoundTripMs(connection.member)).unref();
  }
}
