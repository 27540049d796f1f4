// Compares what `status` said during a chaos run with what a client experienced at the same time (guarantee G14).

import type { StatusDocument } from '../../packages/server/src/api/types.ts';

/** A status may be wrong for this long. That covers the default detection times and the delay of the reports. */
export const DETECTION_MS = 5000;
/** The client counts as committing between two commits on one member that are at most this far apart. */
const MAX_COMMIT_GAP_MS = 1000;

export interface StatusClaims extends Pick<StatusDocument, 'verdict' | 'primary' | 'summary'> {
  readonly areWritesBlocked: boolean;
  /** The members that are shown as stopped, failed or unreachable. */
  readonly blamed: readonly string[];
}

export interface StatusSample {
  /** The member or supervisor that was asked. */
  readonly source: string;
  readonly atMs: number;
  /** `absent`: nothing listens, as after a power cut. `silent`: the request timed out or got an error. */
  readonly answer: StatusClaims | 'absent' | 'silent';
  /** Whether the source's own `/primary` answered 200. Null if the source is not a member. */
  readonly passesPrimaryCheck: boolean | null;
}

/** A commit through the router, with the time of its acknowledgement. */
export interface Commit {
  readonly atMs: number;
  readonly member: string;
}

export interface Period {
  readonly fromMs: number;
  readonly toMs: number;
}

/** The commits, and the samples of each source, are in the order of their times. */
export interface StatusHistory {
  readonly samples: readonly StatusSample[];
  readonly commits: readonly Commit[];
  /** The periods in which etcd was down, and all members worked. */
  readonly etcdOutages: readonly Period[];
  /** The periods in which a healthy cluster may hold new writes, because a switchover waits for open transactions. */
  readonly drains: readonly Period[];
}

/** Describes each wrong claim that one source upheld for more than `DETECTION_MS`. Pure. */
export function checkStatus(history: StatusHistory): string[] {
  const found = new Set<string>();
  const sinceMsBySource = new Map<string, ReadonlyMap<string, number>>();
  for (const sample of history.samples) {
    const earlier = sinceMsBySource.get(sample.source);
    const current = new Map(findWrongClaims(sample, history).map(claim => [claim, earlier?.get(claim) ?? sample.atMs]));
    sinceMsBySource.set(sample.source, current);
    for (const [claim, sinceMs] of current)
      if (sample.atMs - sinceMs > DETECTION_MS) found.add(`from ${Math.round(sinceMs)} ms, ${sample.source} ${claim}`);
  }
  return [...found];
}

function findWrongClaims(sample: StatusSample, { commits, etcdOutages, drains }: StatusHistory): string[] {
  const { source, atMs, answer } = sample;
  if (answer === 'absent') return [];
  if (answer === 'silent') return ['gives no status'];
  const index = commits.findLastIndex(commit => commit.atMs <= atMs);
  const [last, next] = [commits[index], commits[index + 1]];
  const isNow = ({ fromMs, toMs }: Period): boolean => fromMs <= atMs && atMs <= toMs;
  const claims: string[] = [];
  if (last && next?.member === last.member && next.atMs - last.atMs <= MAX_COMMIT_GAP_MS) {
    const { member } = last;
    if (answer.verdict === 'no-primary' || answer.areWritesBlocked) claims.push(`denies writes, but ${member} commits`);
    else if (answer.primary !== member) claims.push(`names ${answer.primary} as the primary, but ${member} commits`);
    if (answer.blamed.includes(member)) claims.push(`blames ${member}, which commits`);
    if (sample.passesPrimaryCheck === (source !== member))
      claims.push(`${sample.passesPrimaryCheck ? 'passes' : 'fails'} /primary, but ${member} commits`);
  } else if (answer.verdict === 'healthy' && !drains.some(isNow)) {
    // The time makes each gap a claim of its own, so that slow commits do not add up to an outage.
    claims.push(`says healthy, but nothing commits after ${Math.round(last?.atMs ?? 0)} ms`);
  }
  if (etcdOutages.some(isNow)) {
    if (answer.verdict === 'healthy' || !answer.summary.includes('etcd')) claims.push('does not say that etcd is down');
    if (answer.blamed.length > 0) claims.push('blames members, but only etcd is down');
  }
  return claims;
}
