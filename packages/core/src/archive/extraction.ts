// Decides which entries of a dump's table of contents bring some tables back, and under which names.

import { truncateIdentifier } from '@understudy/sql';
import { MAX_NAME_BYTES } from '../cluster/index.ts';

/** A line of `pg_restore --list --verbose`. */
export interface DumpEntry {
  readonly id: number;
  /** The OIDs of the object's catalog and of the object. Null for a part of another entry, such as its privileges. */
  readonly key: string | null;
  /** The kind of entry, followed by its names. */
  readonly title: string;
  readonly dependencies: readonly number[];
}

export function parseDumpEntries(list: string): readonly DumpEntry[] {
  return [...list.matchAll(/^(\d+); (\d+) (\d+) ([^\n]*)(?:\n;\s+depends on:([ \d]+)$)?/gm)].map(
    ([, id, catalog, oid, title, dependencies = '']) => ({
      id: Number(id),
      key: catalog === '0' ? null : `${catalog} ${oid}`,
      title: title!,
      dependencies: dependencies.match(/\d+/g)?.map(Number) ?? [],
    }),
  );
}

/** Each list is in the dump's order. */
export interface ExtractionPlan {
  /**
   * The tables with their parts, and the missing schemas, extensions, types, functions and sequences that they need.
   */
  readonly required: readonly DumpEntry[];
  /** Links to other tables, which may have changed since: foreign keys, and a partition's place in its table. */
  readonly links: readonly DumpEntry[];
  /** The missing objects that depend on the required ones, with their parts. */
  readonly dependents: readonly DumpEntry[];
}

/** What tables can need, and is made without rows or files. */
const RECREATED = /^(SCHEMA|EXTENSION|TYPE|SHELL TYPE|DOMAIN|FUNCTION|SEQUENCE|COLLATION|OPERATOR|TEXT SEARCH) /;

/**
 * @param members The keys of the tables, and of all that is dropped with them without CASCADE.
 * @param isPresent Says whether the running database has an object of the same name.
 */
export async function planExtraction(
  entries: readonly DumpEntry[],
  members: ReadonlySet<string>,
  isPresent: (key: string) => Promise<boolean>,
): Promise<ExtractionPlan> {
  const byId = new Map(entries.map(entry => [entry.id, entry]));
  const listNeeds = ({ dependencies }: DumpEntry): DumpEntry[] => dependencies.flatMap(id => byId.get(id) ?? []);
  const users = Map.groupBy(
    entries.flatMap(user => user.dependencies.map(id => ({ id, user }))),
    ({ id }) => id,
  );
  const own = new Set(entries.filter(({ key }) => key !== null && members.has(key)));
  /** Returns the missing objects that `listNext` leads to, directly or through each other. */
  const findMissing = async (
    start: Iterable<DumpEntry>,
    listNext: (entry: DumpEntry) => DumpEntry[],
  ): Promise<Set<DumpEntry>> => {
    const [seen, missing, queue] = [new Set([...own, ...start]), new Set<DumpEntry>(), [...start]];
    for (const entry of queue)
      for (const next of listNext(entry).filter(each => !seen.has(each))) {
        seen.add(next);
        if (next.key === null || (await isPresent(next.key))) continue;
        missing.add(next);
        queue.push(next);
      }
    return missing;
  };
  // A part also depends on its schema, which says nothing of whose part it is.
  const listSubjects = (part: DumpEntry): DumpEntry[] => {
    const needs = listNeeds(part);
    return needs.length > 1 ? needs.filter(({ title }) => !title.startsWith('SCHEMA ')) : needs;
  };
  const withParts = (objects: ReadonlySet<DumpEntry>, quantifier: 'every' | 'some'): Set<DumpEntry> => {
    const result = new Set(objects);
    for (const part of entries.filter(({ key }) => key === null)) {
      const subjects = listSubjects(part);
      if (subjects.length > 0 && subjects[quantifier](each => result.has(each))) result.add(part);
    }
    return result;
  };

  const foreignKeys = new Set([...own].filter(({ title }) => title.startsWith('FK CONSTRAINT ')));
  const tables = own.difference(foreignKeys);
  const needed = await findMissing(tables, entry => listNeeds(entry).filter(({ title }) => RECREATED.test(title)));
  // A needed sequence may belong to a table that stays lost.
  const isForeignOwnership = (entry: DumpEntry): boolean =>
    entry.title.startsWith('SEQUENCE OWNED BY ') && !listSubjects(entry).some(each => own.has(each));
  const required = new Set([...withParts(tables.union(needed), 'every')].filter(entry => !isForeignOwnership(entry)));
  const attachments = [...withParts(tables, 'some')].filter(
    entry => entry.title.startsWith('TABLE ATTACH ') && !required.has(entry),
  );
  const dependents = await findMissing(own.union(needed), ({ id }) => users.get(id)?.map(({ user }) => user) ?? []);
  const inOrder = (set: ReadonlySet<DumpEntry>): DumpEntry[] => entries.filter(entry => set.has(entry));
  return {
    required: inOrder(required),
    links: inOrder(withParts(foreignKeys, 'every').union(new Set(attachments))),
    dependents: inOrder(withParts(dependents, 'some')),
  };
}

/** Returns the name with the first of the endings `_restored`, `_restored_2` and so on that is free. */
export function chooseRestoredName(name: string, isTaken: (name: string) => boolean): string {
  for (let number = 1; ; number += 1) {
    const ending = number === 1 ? '_restored' : `_restored_${number}`;
    const candidate = truncateIdentifier(name, MAX_NAME_BYTES - ending.length) + ending;
    if (!isTaken(candidate)) return candidate;
  }
}
