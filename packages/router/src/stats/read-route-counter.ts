// Counts a router's reads by reason, in total and for the recent past, and keeps an example for each reason.

import {
  RECENT_READS_MS,
  type ReadCountsByReason,
  type ReadExample,
  type ReadRouteStats,
  type RouteReasonCode,
  sortReadCounts,
} from '@understudy/core/routing';
import { findStatementEnds } from '@understudy/sql';
import { formatStatementFingerprint } from './statement-sampler.ts';

/** The recent counts cover up to this much more than `RECENT_READS_MS`. */
const SNAPSHOT_INTERVAL_MS = 2_000;
/** An example is replaced after at most this many reads of other statements in a row. */
const MAX_VOTES = 32;

/** A read that may become an example. Its text is decoded only for a report. */
export interface ExampleCandidate extends Omit<ReadExample, 'statement'> {
  readonly fingerprint: Uint8Array;
  /** The position of the read among the statements of the fingerprint. */
  readonly index: number;
}

type Statements = Record<'primary' | 'replica', number>;

interface Totals {
  readonly atMs: number;
  readonly total: ReadCountsByReason;
  readonly byMember: Map<string, number>;
  readonly statements: Statements;
}

export class ReadRouteCounter {
  readonly #total = new Map<RouteReasonCode, number>();
  readonly #byMember = new Map<string, number>();
  readonly #examples = new Map<
    RouteReasonCode,
    { readonly read: ExampleCandidate; votes: number; formatted?: ReadExample }
  >();
  /** Earlier totals, oldest first. The first one is the start of the recent period. */
  readonly #snapshots: [Totals, ...Totals[]] = [
    { atMs: Number.NEGATIVE_INFINITY, total: {}, byMember: new Map(), statements: { primary: 0, replica: 0 } },
  ];
  /** The statements of all kinds that servers have run for clients. */
  readonly statements: Statements = { primary: 0, replica: 0 };

  count(code: RouteReasonCode, member: string): void {
    this.#total.set(code, (this.#total.get(code) ?? 0) + 1);
    if (code !== 'write-transaction') this.#byMember.set(member, (this.#byMember.get(member) ?? 0) + 1);
  }

  /** Drops the recent reads of a removed member, because a new member may get its name. */
  forgetMember(member: string): void {
    this.#byMember.delete(member);
    for (const { byMember } of this.#snapshots) byMember.delete(member);
  }

  /** Keeps a frequent statement as the reason's example, by the Boyer–Moore majority vote. */
  offerExample(code: RouteReasonCode, read: ExampleCandidate): void {
    const example = this.#examples.get(code);
    if (example?.read.fingerprint === read.fingerprint) example.votes = Math.min(example.votes + 1, MAX_VOTES);
    else if (example === undefined || --example.votes === 0) this.#examples.set(code, { read, votes: 1 });
  }

  /** Returns the counts. Call this regularly, because the calls record the totals that delimit the recent period. */
  report(nowMs: number): ReadRouteStats {
    const total: ReadCountsByReason = Object.fromEntries(this.#total);
    const snapshots = this.#snapshots;
    if (snapshots.every(({ atMs }) => nowMs - atMs >= SNAPSHOT_INTERVAL_MS))
      snapshots.push({ atMs: nowMs, total, byMember: new Map(this.#byMember), statements: { ...this.statements } });
    while (snapshots[1] && nowMs - snapshots[1].atMs >= RECENT_READS_MS) snapshots.shift();
    const recent: Partial<Record<RouteReasonCode, number>> = {};
    const examples: Partial<Record<RouteReasonCode, ReadExample>> = {};
    for (const [code, count] of sortReadCounts(total)) {
      const reads = count - (snapshots[0].total[code] ?? 0);
      if (reads === 0) this.#examples.delete(code);
      else recent[code] = reads;
      const example = this.#examples.get(code);
      if (example !== undefined) examples[code] = example.formatted ??= formatExample(example.read);
    }
    const { primary, replica } = snapshots[0].statements;
    const recentStatements = { primary: this.statements.primary - primary, replica: this.statements.replica - replica };
    const recentByMember = Object.fromEntries(
      [...this.#byMember].map(([member, count]) => [member, count - (snapshots[0].byMember.get(member) ?? 0)]),
    );
    return { total, recent, recentByMember, recentStatements, examples };
  }
}

/** Leaves out the other statements of the query, because the fingerprint of a SET or of DDL keeps its values. */
function formatExample({ fingerprint, index, ...rest }: ExampleCandidate): ReadExample {
  const ends = findStatementEnds(fingerprint);
  const text = formatStatementFingerprint(fingerprint.subarray(ends[index - 1] ?? 0, ends[index]));
  return { statement: text.replace(/^[; ]+/, ''), ...rest };
}
