// Compares the roles, rights and objects of a server (the "source") with those of its logical copy.

/**
 * Maps each object, such as `table public.orders (database shop)`, to the facts about it, such as `SELECT for app`. The
 * fact {@link OBJECT_EXISTS} is absent for a built-in object, whose facts are the changes since its creation.
 */
export type ObjectFacts = ReadonlyMap<string, readonly string[]>;

export const OBJECT_EXISTS = 'exists';

/** One way in which the copy differs, with the objects that it applies to. */
export interface CopyDifference {
  /** A clause such as `lost SELECT for app` or `missing`. */
  readonly change: string;
  readonly objects: readonly string[];
}

/** Returns every difference. Objects that differ in the same way share an entry. */
export function compareCopy(source: ObjectFacts, copy: ObjectFacts): readonly CopyDifference[] {
  const objectsByChange = new Map<string, string[]>();
  for (const object of [...new Set([...source.keys(), ...copy.keys()])].sort()) {
    const change = describeChange(new Set(source.get(object)), new Set(copy.get(object)));
    if (change === '') continue;
    if (!objectsByChange.has(change)) objectsByChange.set(change, []);
    objectsByChange.get(change)!.push(object);
  }
  return [...objectsByChange].map(([change, objects]) => ({ change, objects }));
}

/** Returns an empty text if the facts are the same. */
function describeChange(before: ReadonlySet<string>, after: ReadonlySet<string>): string {
  const lost = [...before].filter(fact => !after.has(fact)).sort();
  const gained = [...after].filter(fact => !before.has(fact)).sort();
  if (lost.includes(OBJECT_EXISTS)) return 'missing';
  if (gained.includes(OBJECT_EXISTS)) return 'new';
  return [
    ...(lost.length > 0 ? [`lost ${lost.join(', ')}`] : []),
    ...(gained.length > 0 ? [`gained ${gained.join(', ')}`] : []),
  ].join('; ');
}
