// Detects functions that are declared IMMUTABLE but are not. PostgreSQL folds their results into cached plans, so such plans must not be shared between clients.

import { ARGUMENTS_ONLY } from './extensions.ts';
import type { Catalog, FunctionRow } from './questions.ts';
import type { SourceFacts } from './source-code.ts';

/** The part of the snapshot's name index that this check needs. */
interface Meanings {
  /** Function node IDs (`f` and an OID) by name. */
  readonly functions: ReadonlyMap<string, readonly string[]>;
  readonly operators: ReadonlyMap<string, readonly string[]>;
  /** For each relation name, the schemas that contain such a relation. */
  readonly schemas: ReadonlyMap<string, readonly string[]>;
}

/** Returns true if any function declared immutable can return different results for the same arguments, because it reads the time, a setting, a privilege or a table, or calls a function that does. */
export function keepsMoment(catalog: Catalog, names: Meanings): boolean {
  const rows = new Map(catalog.functions.map(row => [`f${row[0]}`, row]));
  const judged = new Map<string, boolean>();
  const mayChange = (id: string): boolean => {
    const known = judged.get(id);
    if (known !== undefined) return known;
    // This provisional result ends recursion, so a recursive function is classified by the rest of its body.
    judged.set(id, false);
    const row = rows.get(id);
    const found = row !== undefined && (row[3] === 'source' ? changes(catalog.sources.get(row[0]), names, mayChange) : !isTrusted(row));
    judged.set(id, found);
    return found;
  };
  return catalog.functions.some(row => row[7] && row[3] === 'source' && mayChange(`f${row[0]}`));
}

/** For a function whose source is not analyzed (from an extension, or in another language), the declared volatility is trusted. */
const isTrusted = ([, , name, , , , , isImmutable]: FunctionRow): boolean => isImmutable || ARGUMENTS_ONLY.has(name);

function changes(
  source: SourceFacts | undefined,
  { functions, operators, schemas }: Meanings,
  mayChange: (id: string) => boolean,
): boolean {
  if (source === undefined || source.isOfMoment || source.usesAnything) return true;
  const reads = source.words.has('from') || source.words.has('table');
  if (reads && [...source.words].some(word => schemas.has(word))) return true;
  const called = [...source.calls].flatMap(name => functions.get(name) ?? []);
  const used = [...source.operators].flatMap(name => operators.get(name) ?? []);
  return [...called, ...used].some(mayChange);
}
