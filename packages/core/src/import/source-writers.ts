// Tells the writers of a server that is being copied (the "source") from its housekeeping, and words the findings.

import { formatNameList } from './check-result.ts';

/** A database's state at one moment. Each version is a text that changes with every write. */
export interface DatabaseVersions {
  /** Also changes with ANALYZE and temporary tables. */
  readonly version: string;
  /** By `schema.table`. Null if the role cannot connect to the database. */
  readonly tables: ReadonlyMap<string, string> | null;
}

/** The databases of the source, by name. */
export type SourceVersions = ReadonlyMap<string, DatabaseVersions>;

/** Something on the source that has committed after the marker, or that still can. */
export interface SourceWriter {
  readonly kind: 'commit' | 'open-transaction' | 'prepared-transaction' | 'subscription' | 'busy-session';
  /** Null if it is unknown. */
  readonly database: string | null;
  /** The table, process ID, transaction or subscription. Null if it is unknown. */
  readonly name: string | null;
}

/** Whether the source would let a new session write. */
export interface SourceOpenness {
  /** The databases that allow connections, and whose transactions are not read-only by default. */
  readonly writableDatabases: readonly string[];
  readonly sessions: number;
  /** The types of the background workers that are connected to a database, such as pg_cron's. */
  readonly workers: readonly string[];
}

/** `ignored` has names of the forms `database` and `database.schema.table`. */
export function isIgnoredWriter({ kind, database, name }: SourceWriter, ignored: readonly string[]): boolean {
  return ignored.some(each => each === database || (kind === 'commit' && each === `${database}.${name}`));
}

/** Lists the tables that were written, created, altered or dropped between two moments. */
export function listWrittenTables(before: SourceVersions, after: SourceVersions): readonly SourceWriter[] {
  return [...new Set([...before.keys(), ...after.keys()])].flatMap((database): readonly SourceWriter[] => {
    const [old, now] = [before.get(database), after.get(database)];
    const [oldTables, tables] = [old?.tables, now?.tables];
    if (!oldTables || !tables) return old?.version === now?.version ? [] : [{ kind: 'commit', database, name: null }];
    return [...new Set([...oldTables.keys(), ...tables.keys()])]
      .filter(name => oldTables.get(name) !== tables.get(name))
      .map(name => ({ kind: 'commit', database, name }));
  });
}

const PHRASES: Readonly<Record<SourceWriter['kind'], { readonly fact: string; readonly remedy: string }>> = {
  commit: {
    fact: 'has committed writes',
    remedy: 'stop what writes there, or name writes that may be lost with --ignore DATABASE.SCHEMA.TABLE',
  },
  'open-transaction': { fact: 'has open transactions that write', remedy: 'let those processes end' },
  'prepared-transaction': { fact: 'has prepared transactions', remedy: 'commit those or roll them back' },
  subscription: { fact: 'has enabled subscriptions', remedy: 'disable the subscriptions' },
  'busy-session': { fact: 'has commits that may come from busy processes', remedy: 'let those processes end' },
};

/** Both parts are without a final period. `facts` continues a sentence that begins with the source's name. */
export function describeWriters(writers: readonly SourceWriter[]): { facts: string; remedies: string } {
  const kinds = [...new Set(writers.map(({ kind }) => kind))];
  const facts = kinds.map(kind => {
    const ofKind = writers.filter(writer => writer.kind === kind);
    const places = [...new Set(ofKind.map(({ database }) => database))].map(database => {
      const names = ofKind.flatMap(writer => (writer.database === database ? (writer.name ?? []) : []));
      const place = database === null ? 'an unknown database' : `the database ${database}`;
      return names.length > 0 ? `${place} (${formatNameList(names)})` : place;
    });
    return `${PHRASES[kind].fact} in ${formatNameList(places)}`;
  });
  const remedies = new Set(kinds.map(kind => PHRASES[kind].remedy));
  return { facts: facts.join(', and '), remedies: [...remedies].join('; ') };
}

/** Says whether the source still accepts writes, and how to stop that, in sentences without the final period. */
export function describeOpenness({ writableDatabases, sessions, workers }: SourceOpenness): string {
  const connected = [
    ...(sessions > 0 ? [sessions === 1 ? '1 session' : `${sessions} sessions`] : []),
    ...workers.map(type => `the background worker "${type}"`),
  ];
  const rest = connected.length > 0 ? `. Still connected to it: ${formatNameList(connected)}` : '';
  return writableDatabases.length === 0
    ? `The old server is read-only by default, but a session can override that until you shut the server down${rest}`
    : `The old server still accepts writes (in ${formatNameList(writableDatabases)}), which do not reach this cluster. Shut it down, or run there: ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()${rest}`;
}
