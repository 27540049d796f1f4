// Loads the hand-written regression scenarios of the differential test from ./scripts.

import { readdirSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseScenario, type Scenario } from './scenario.ts';

/**
 * A named scenario. In a file, each starts with `== NAME`. The suffix `(open)` marks a known, unfixed difference, and
 * `(exact)` forbids even the allowed differences.
 */
export interface Script {
  readonly name: string;
  readonly isOpen: boolean;
  readonly scenario: Scenario;
}

const OPEN = ' (open)';
const EXACT = ' (exact)';

/** The files with scenarios for past bugs and related cases. */
export const SCRIPT_FILES: readonly string[] = filesIn(fileURLToPath(new URL('./scripts', import.meta.url)));
/**
 * Files that each get a database of their own. Either their definitions make the router cautious with every statement
 * in the database, which would mask bugs in other scripts, or they need a router that other scripts have not made
 * cautious.
 */
export const ISOLATED_SCRIPT_FILES: readonly string[] = filesIn(
  fileURLToPath(new URL('./scripts/isolated', import.meta.url)),
);

/** Reads the scripts in a file. A file without a heading is a single script named after the file. */
export function readScripts(file: string): readonly Script[] {
  const text = readFileSync(file, 'utf8');
  const parts = text.startsWith('== ')
    ? text.slice('== '.length).split(/\n== /)
    : [`${basename(file, '.txt')}\n${text}`];
  return parts.map(part => {
    const [heading = '', ...lines] = part.split('\n');
    const isOpen = heading.endsWith(OPEN);
    return {
      name: isOpen ? heading.slice(0, -OPEN.length) : heading,
      isOpen,
      scenario: { ...parseScenario(lines.join('\n')), isExact: heading.endsWith(EXACT) },
    };
  });
}

function filesIn(directory: string): string[] {
  const names = readdirSync(directory).filter(name => name.endsWith('.txt'));
  if (names.length === 0) throw new Error(`${directory} has no script`);
  return names.sort().map(name => join(directory, name));
}
