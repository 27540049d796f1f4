// The list of all scenarios, and their selection by name.

import type { Cell } from '../lib/cell.ts';
import { copy } from './copy.ts';
import { crowd } from './crowd.ts';
import { delay } from './delay.ts';
import { idle } from './idle.ts';
import { mix, writes } from './mixed.ts';
import { points } from './points.ts';
import { results } from './results.ts';
import { storm } from './storm.ts';

export const CELLS: readonly Cell[] = [...points, ...writes, ...mix, ...results, ...copy, ...storm, ...crowd, ...delay, ...idle];

/** Returns the scenarios whose ID starts with one of the prefixes, or all if there are none. Throws if a prefix matches nothing. */
export function cellsFor(words: readonly string[]): readonly Cell[] {
  for (const word of words) {
    if (!CELLS.some(cell => cell.id.startsWith(word))) {
      throw new Error(`no part is called ${word}; there are ${CELLS.map(cell => cell.id).join(', ')}`);
    }
  }
  return words.length === 0 ? CELLS : CELLS.filter(cell => words.some(word => isOrBegins(cell.id, word)));
}

/** Matches whole segments only, so that `points-extended-1` does not select `points-extended-128`. */
function isOrBegins(id: string, word: string): boolean {
  return id === word || id.startsWith(`${word}-`);
}
