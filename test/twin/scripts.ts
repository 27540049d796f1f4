import { readdirSync, readFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseScenario, type Scenario } from './scenario.ts';

/** A scenario with a name. Files hold several; each begins with `== NAME`, and with `== NAME (open)` while the router is known to answer differently, or with `== NAME (exact)` where nothing may differ, whatever the list allows. */
export interface Script {
  readonly name: string;
  readonly isOpen: boolean;
  readonly scenario: Scenario;
}

const OPEN = ' (open)';
const EXACT = ' (exact)';

/** What was found once, and its relatives. */
export const SCRIPTS: readonly string[] = filesIn(fileURLToPath(new URL('./scripts', import.meta.url)));
/** The same, with definitions that make the router careful with every statement of their database: they would hide the faults of the others, so each file gets a database. */
export const CAREFUL_SCRIPTS: readonly string[] = filesIn(fileURLToPath(new URL('./scripts/careful', import.meta.url)));

/** The scripts of a file; one without a heading is one script, which is called as the file. */
export function readScripts(file: string): readonly Script[] {
  const text = readFileSync(file, 'utf8');
  const parts = text.startsWith('== ') ? text.slice('== '.length).split(/\n== /) : [`${basename(file, '.txt')}\n${text}`];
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
  return readdirSync(directory)
    .filter(name => name.endsWith('.txt'))
    .sort()
    .map(name => join(directory, name));
}
