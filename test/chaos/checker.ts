// Checks the history of a list-append workload for lost, duplicated and stale data, and for split brain. The chaos and
// multi-machine tests both use it.

/** The outcome of one append, as reported to its client. */
export type AppendOutcome = 'acknowledged' | 'rolled-back' | 'unknown' | 'pending';

export interface Append {
  readonly key: number;
  /** Unique within the run: `writer:number`. */
  readonly item: string;
  readonly sentAtMs: number;
  readonly endedAtMs: number;
  readonly outcome: AppendOutcome;
}

/** One read of a key's whole list. */
export interface ListRead {
  readonly key: number;
  readonly sentAtMs: number;
  readonly items: readonly string[];
}

export interface History {
  readonly appends: readonly Append[];
  readonly reads: readonly ListRead[];
  /** The lists on the primary at the end of the run. */
  readonly final: ReadonlyMap<number, readonly string[]>;
  /** Every reported election. The same one may appear several times. */
  readonly elections: readonly { readonly term: number; readonly primary: string }[];
}

export interface Violations {
  /** Appends that were acknowledged but are missing. */
  readonly lost: readonly string[];
  /** Appends that are present more than once. */
  readonly doubled: readonly string[];
  /** Appends that are present although the client was told that they rolled back. */
  readonly resurrected: readonly string[];
  /** Reads that miss an append which was acknowledged before they began. */
  readonly stale: readonly string[];
  /** Reads that are not a prefix of the final list, because the order changed or a visible item was lost. */
  readonly contradicted: readonly string[];
  /** Terms with more than one primary. */
  readonly splitTerms: readonly number[];
}

/** Compares what clients observed with the final state. Pure. */
export function checkHistory(history: History): Violations {
  const sets = new Map([...history.final].map(([key, items]) => [key, new Set(items)]));
  const isPresent = ({ key, item }: Append): boolean => sets.get(key)?.has(item) ?? false;
  return {
    lost: history.appends.filter(a => a.outcome === 'acknowledged' && !isPresent(a)).map(a => a.item),
    doubled: [...history.final.values()].flatMap(findDuplicates),
    resurrected: history.appends.filter(a => a.outcome === 'rolled-back' && isPresent(a)).map(a => a.item),
    stale: staleReads(history),
    contradicted: history.reads
      .filter(read => read.items.some((item, i) => finalList(history, read.key)[i] !== item))
      .map(read => `key ${read.key} at ${Math.round(read.sentAtMs)} ms`),
    splitTerms: splitTerms(history.elections),
  };
}

function findDuplicates(items: readonly string[]): readonly string[] {
  const seen = new Set<string>();
  return items.filter(item => seen.size === seen.add(item).size);
}

export function isClean(verdict: Violations): boolean {
  return Object.values(verdict).every(found => found.length === 0);
}

function finalList(history: History, key: number): readonly string[] {
  return history.final.get(key) ?? [];
}

function staleReads(history: History): readonly string[] {
  const acknowledged = byKey(history.appends.filter(a => a.outcome === 'acknowledged'));
  return history.reads.flatMap(read => {
    const seen = new Set(read.items);
    const missed = (acknowledged.get(read.key) ?? []).find(a => a.endedAtMs < read.sentAtMs && !seen.has(a.item));
    return missed ? [`key ${read.key} at ${Math.round(read.sentAtMs)} ms misses ${missed.item}`] : [];
  });
}

function byKey(appends: readonly Append[]): ReadonlyMap<number, readonly Append[]> {
  const groups = new Map<number, Append[]>();
  for (const append of appends) {
    const group = groups.get(append.key);
    if (group) group.push(append);
    else groups.set(append.key, [append]);
  }
  return groups;
}

function splitTerms(elections: History['elections']): readonly number[] {
  const primaries = new Map<number, Set<string>>();
  for (const { term, primary } of elections) primaries.set(term, (primaries.get(term) ?? new Set()).add(primary));
  return [...primaries].filter(([, set]) => set.size > 1).map(([term]) => term);
}

/** Returns the longest interval between acknowledged appends that overlaps the window, in milliseconds. */
export function longestGapMs(appends: readonly Append[], fromMs: number, toMs: number): number {
  const times = appends
    .filter(a => a.outcome === 'acknowledged')
    .map(a => a.endedAtMs)
    .sort((a, b) => a - b);
  let longest = 0;
  for (let i = 1; i < times.length; i++) {
    if (times[i]! >= fromMs && times[i - 1]! <= toMs) longest = Math.max(longest, times[i]! - times[i - 1]!);
  }
  return longest;
}
