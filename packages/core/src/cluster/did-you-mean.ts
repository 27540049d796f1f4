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
  let distance = b.length;
  for (let i = 1; i <= a.length; i++) {
    const row = previousRow.map((above, j) => {
      const isSwap = a[i - 1] === b[j - 2] && a[i - 2] === b[j - 1];
      // No edit leads from a cell outside the table.
      const replaced = (previousRow[j - 1] ?? Infinity) + Number(a[i - 1] !== b[j - 1]);
      const swapped = isSwap ? (twoRowsBack[j - 2] ?? Infinity) + 1 : Infinity;
      distance = j === 0 ? i : Math.min(above + 1, distance + 1, replaced, swapped);
      return distance;
    });
    [twoRowsBack, previousRow] = [previousRow, row];
  }
  return distance;
}
