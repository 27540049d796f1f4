// Defines what the router counts as a read, and summarizes where recent reads ran and why.

import type { Statement } from '@understudy/sql';
import { describeRouteReason, getRouteAdvice, type RouteReasonCode, routeReason } from '../route-reasons.ts';

/** The period that "recent" covers. */
export const RECENT_READS_MS = 60_000;
/** The number of reasons that a summary lists. */
const MAX_REASONS = 5;

/** `fresh-replica` stands for all reads on replicas. Every other code is a reason for a read on the primary. */
export type ReadCountsByReason = Readonly<Partial<Record<RouteReasonCode, number>>>;

/** A typical statement for a reason. */
export interface ReadExample {
  /** The statement without its literals. */
  readonly statement: string;
  /** The function or relation that needs the primary, or an empty string. */
  readonly detail: string;
  readonly database: string;
  readonly user: string;
}

export type StatementCounts = Readonly<Partial<Record<'primary' | 'replica', number>>>;

/** The reads of a router by reason. */
export interface ReadRouteStats {
  /** Since the router started. */
  readonly total: ReadCountsByReason;
  /** In the last {@link RECENT_READS_MS}. */
  readonly recent: ReadCountsByReason;
  /** The same reads by member, without those in write transactions and those of removed members. */
  readonly recentByMember?: Readonly<Record<string, number>> | undefined;
  /** The statements of all kinds in the same period, by the role of the server that ran them for a client. */
  readonly recentStatements?: StatementCounts | undefined;
  /**
   * For the reasons in `recent`. Examples reveal what an application does, so they are not for everybody.
   *
   * @hidden
   */
  readonly examples?: Readonly<Partial<Record<RouteReasonCode, ReadExample>>> | undefined;
}

/** Returns true for SELECT, VALUES, TABLE and DECLARE, also if they lock rows or call a function that writes. */
export function isCountedAsRead(statement: Statement): boolean {
  if (statement.kind === 'session') return statement.effect.kind === 'declare-cursor';
  return statement.type === 'select-into' || (statement.type === 'select' && !statement.facts.has('modifies-rows'));
}

/** A reason why recent reads ran on the primary. */
export interface PrimaryReadReason {
  readonly code: string;
  readonly reads: number;
  readonly description: string;
  readonly advice: string;
  readonly example?: ReadExample | undefined;
}

/** Where the reads of the last `periodMs` ran. Each read is in exactly one of the three counts. */
export interface ReadSummary {
  readonly periodMs: number;
  readonly onReplicas: number;
  /** Reads on the primary outside write transactions. */
  readonly onPrimary: number;
  /** Each member's part of `onReplicas + onPrimary`. Absent if a router does not report it. */
  readonly byMember?: Readonly<Record<string, number>> | undefined;
  /** Reads that write or lock rows, or that follow a write in their transaction. Only the primary can run them. */
  readonly inWriteTransactions: number;
  /** `onReplicas` as a fraction of `onReplicas + onPrimary`. Null if both are 0. */
  readonly replicaShare: number | null;
  /**
   * The fraction of all statements that ran on replicas, of those that any server ran for a client. Writes and
   * transaction control count too, so this shows how much the primary is spared. Absent if there were none.
   */
  readonly statementShare?: number | undefined;
  /** The most frequent reasons for `onPrimary`, the most frequent first. */
  readonly reasons: readonly PrimaryReadReason[];
}

/** Returns the reasons that have reads, the most frequent first. */
export function sortReadCounts(counts: ReadCountsByReason): readonly (readonly [RouteReasonCode, number])[] {
  return (Object.entries(counts) as [RouteReasonCode, number][]).toSorted(
    ([codeA, a], [codeB, b]) => b - a || codeA.localeCompare(codeB),
  );
}

export function summarizeReads({
  recent,
  recentByMember,
  recentStatements,
  examples = {},
}: Omit<ReadRouteStats, 'total'>): ReadSummary {
  const { primary = 0, replica = 0 } = recentStatements ?? {};
  const { 'fresh-replica': onReplicas = 0, 'write-transaction': inWriteTransactions = 0, ...others } = recent;
  const counts = sortReadCounts(others);
  const onPrimary = counts.reduce((sum, [, reads]) => sum + reads, 0);
  return {
    periodMs: RECENT_READS_MS,
    onReplicas,
    onPrimary,
    ...(recentByMember && { byMember: recentByMember }),
    inWriteTransactions,
    replicaShare: onReplicas + onPrimary === 0 ? null : onReplicas / (onReplicas + onPrimary),
    ...(primary + replica > 0 && { statementShare: replica / (primary + replica) }),
    reasons: counts.slice(0, MAX_REASONS).map(([code, reads]) => ({
      code,
      reads,
      description: describeRouteReason(routeReason(code)),
      advice: getRouteAdvice(code),
      ...(examples[code] && { example: examples[code] }),
    })),
  };
}
