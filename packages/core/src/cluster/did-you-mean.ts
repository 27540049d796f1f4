// Suggests the intended name for a misspelled command, setting or value.

/** The largest edit distance that still counts as a typo, as a fraction of the longer word's length. */
const MAX_RELATIVE_DISTANCE = 0.4;

/**
 * Returns the name that `word` is most likely a misspelling of, or null if none is close. Ignores case and the
 * separators - and _.
 */
export function findClosestName(word: string, names: Iterable<string>): string | null {
  const normalized = normalizeName(word);
  let best: string | null = null;
  let bestDistance = Number.POSITIVE_INFINITY;
  for (const name of names) {
    const candidate = normalizeName(name);
    const distance = editDistance(normalized, candidate);
    if (distance < bestDistance && distance <= Math.max(normalized.length, candidate.length) * MAX_RELATIVE_DISTANCE) {
      best = name;
      bestDistance = distance;
    }
  }
  return best;
}

/** Returns ` Did you mean X?` (with a leading space) for appending to a message, or an empty string. */
export function didYouMean(word: string, names: Iterable<string>): string {
  const name = findClosestName(word, names);
  return name === null ? '' : ` Did you mean ${name}?`;
}

function normalizeName(text: string): string {
  return text.toLowerCase().replaceAll(/[-_]/g, '');
}

/**
 * Optimal string alignment distance: insertions, deletions, substitutions and transpositions of adjacent characters
 * cost one each.
 */
function editDistance(a: string, b: string): number {
  let twoRowsBack: number[] = [];
  let previousRow = Array.from({ length: b.length + 1 }, (_, j) => j);
  for (let i = 1; i <= a.length; i++) {
    const row = [i];
    for (let j = 1; j <= b.length; j++) {
      const cost = a[i - 1] === b[j - 1] ? 0 : 1;
      let distance = Math.min(previousRow[j]! + 1, row[j - 1]! + 1, previousRow[j - 1]! + cost);
      if (i > 1 && j > 1 && a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1])
        distance = Math.min(distance, twoRowsBack[j - 2]! + 1);
      row.push(distance);
    }
    twoRowsBack = previousRow;
    previousRow = row;
  }
  return previousRow[b.length]!;
}
