// Builds an immutable snapshot of what a database's functions, relations, operators and types mean for routing.
//
// The catalog rows become a dependency graph. A node ID is a letter followed by an OID or a name: `r` for reading a relation, `w` for writing to it, `f` for a function, `t` for a type and `b` for a built-in function. `*` stands for any statement and `d` for any DDL. PostgreSQL records no dependencies for most function bodies, so those edges come from matching the words in the source against the catalog's names. The transitive closure of the graph then answers the classifier's lookups.

import { relationOwner } from '../builtins.ts';
import { type DatabaseFacts, PLAIN_RELATION, type RelationFacts } from '../functions.ts';
import type { FunctionCall } from '../statement.ts';
import { type Closure, closure, HARMLESS, type Outcome, type Thing } from './closure.ts';
import { HARMLESS_EXTENSIONS, LEAVING_UNSEEN_THINGS, RUNNING_TEXTS } from './extensions.ts';
import { keepsMoment } from './moments.ts';
import { type Catalog, type FunctionRow, type LabelRow, type RelationKind, SEQUENCE_STATE, STATEMENT_TIME, TIME } from './questions.ts';
import { type Leftover, worse } from '../leftover.ts';
import { builtinHarm, builtinLeaves, readSource, type SourceFacts } from './source-code.ts';

/** Why a relation of each kind cannot be read on a replica. */
const HARM_OF_KIND: Readonly<Record<RelationKind, string | null>> = {
  '': null,
  sequence: 'a sequence, of which replicas are told ahead',
  foreign: 'a foreign table',
  unlogged: 'an unlogged table, which replicas do not have',
  storage: 'a table of an access method of its own',
};

/** Combines the effects of two objects, such as two of the same name, keeping the worse of each. */
const worst = (a: Outcome, b: Outcome): Outcome => ({
  harm: a.harm ?? b.harm,
  leaves: worse(a.leaves, b.leaves),
  asksTime: a.asksTime === true || b.asksTime === true,
});

/** An immutable snapshot of one database's catalog, reduced to the facts that routing and pooling need. */
export class DatabaseEvidence implements DatabaseFacts {
  readonly everywhere: Outcome;
  readonly worstLeftover: Leftover;
  /** The names of the custom settings that the database's code sets. */
  readonly settings: ReadonlySet<string>;
  /** The settings that the database's code resets to their login values. `all` stands for any setting. */
  readonly resets: ReadonlySet<string>;
  /** True if a function, policy or view reads a setting. */
  readonly asksForSettings: boolean;
  /** True if a function, policy, view or default calls currval() or lastval(). */
  readonly asksSequences: boolean;
  /** True if a function or definition calls statement_timestamp(), which equals the transaction's start time only for a simple query. */
  readonly asksStatementTime: boolean;
  /** True if cached plans can contain values from the time of planning, because a function is wrongly declared immutable or code contains a time literal such as `'today'`. On a dedicated connection such a value comes from the same session; on a shared connection it could come from another client. */
  readonly keepsPast: boolean;
  /** True if code with session side effects may also leave cached plans that other clients must not use, for example plans made under a role that the code assumes for its transaction. */
  readonly leavesPlans: boolean;
  /** True if code declares variables using a table or type name that exists in several schemas. PL/pgSQL resolves such a name once per connection, with the first caller's search path. */
  readonly namesRows: boolean;
  /** The session side effects that any DDL may have through event triggers. */
  readonly leftByDefining: Leftover;
  /** True if the database has foreign tables. A commit may then commit on other servers before it does locally. */
  readonly hasForeignTables: boolean;
  readonly #names: Names;
  readonly #closure: Closure;
  /** The relations that depend on something that needs the primary, whatever their own kind. An example is an unlogged table whose policy calls a function that writes. */
  readonly #leadingOn: ReadonlySet<string>;

  constructor(catalog: Catalog) {
    const names = new Names(catalog);
    const things = new Map<string, Thing>(names.relations());
    const edges: [string, string][] = catalog.edges.map(([from, to]) => [names.idOf(from), names.idOf(to)]);
    const sources = [...catalog.sources.values()];
    const askers = catalog.builtins.filter(([, name]) => name === 'current_setting');
    this.asksForSettings = askers.length > 0 || sources.some(({ calls }) => calls.has('current_setting'));
    this.asksSequences =
      catalog.builtins.some(([, name]) => OF_SEQUENCES.has(name)) ||
      sources.some(({ calls }) => calls.has('currval') || calls.has('lastval'));
    this.asksStatementTime =
      catalog.builtins.some(([, name]) => name === STATEMENT_TIME) || sources.some(({ calls }) => calls.has('statement_timestamp'));
    this.keepsPast = sources.some(({ keepsTime, readsOtherwise }) => keepsTime || readsOtherwise) || keepsMoment(catalog, names);
    this.leavesPlans = sources.some(({ leavesPlans }) => leavesPlans);
    this.namesRows = sources.some(({ declared }) => [...declared].some(name => names.isAmbiguous(name)));
    for (const [from, name] of catalog.builtins) {
      if (name === 'current_setting' || name === SEQUENCE_STATE || name === STATEMENT_TIME) continue;
      things.set(`b${name}`, name === TIME ? TELLS_TIME : { harm: builtinHarm(name) ?? name, leaves: builtinLeaves(name) });
      edges.push([names.idOf(from), `b${name}`]);
    }
    // Most relations have no effects or dependencies and can be left out of the graph.
    const leading = new Set([...things.keys(), ...edges.map(([from]) => from)]);
    // Dynamic SQL may use any relation.
    for (const id of leading) if (id.startsWith('r') || id.startsWith('w')) edges.push([ANYTHING, id]);
    const settings = new Set<string>();
    for (const row of catalog.functions) {
      const id = `f${row[0]}`;
      edges.push([ANY_FUNCTION, id]);
      const source = catalog.sources.get(row[0]) ?? null;
      things.set(id, thingOf(row, source));
      if (source === null) continue;
      for (const to of names.reachedBy(source)) if (to.startsWith('f') || ANY.has(to) || leading.has(to)) edges.push([id, to]);
      for (const name of source.settings) settings.add(name);
    }
    this.settings = settings;
    this.resets = new Set(sources.flatMap(({ resets }) => [...resets]));
    this.hasForeignTables = catalog.relations.some(([, kind]) => kind === 'foreign');
    this.#names = names;
    this.#closure = closure(things, edges, id => names.labelOf(id));
    this.#leadingOn = new Set(
      edges.flatMap(([from, to]) => (from.startsWith('r') && this.#closure.outcomeOf(to).harm !== null ? [from] : [])),
    );
    this.everywhere = this.#closure.outcomeOf('*');
    this.worstLeftover = this.#closure.worstLeftover;
    this.leftByDefining = this.#closure.outcomeOf('d').leaves;
  }

  function({ schema, name }: FunctionCall): Outcome | null {
    const found = this.#names.functions.get(schema === null ? name : `${schema}.${name}`);
    return found === undefined ? null : this.#worstOf(found);
  }

  relation(schema: string | null, name: string): RelationFacts | null {
    const schemas = this.#names.schemas.get(name);
    if (schemas === undefined || (schema !== null && !schemas.includes(schema))) return null;
    let facts = PLAIN_RELATION;
    let leadsOn = false;
    for (const each of schema === null ? schemas : [schema]) {
      const read = this.#closure.outcomeOf(`r${each}.${name}`);
      const written = this.#closure.outcomeOf(`w${each}.${name}`);
      if (read === HARMLESS && written === HARMLESS) continue;
      const { harm, leaves, asksTime = false } = worst(facts, read);
      leadsOn ||= this.#leadingOn.has(`r${each}.${name}`);
      const ofPrimary = !leadsOn && (facts.ofPrimary || this.#names.kindOf(each, name) !== '');
      facts = { harm, leaves, asksTime, ofPrimary, leavesWhenWritten: worse(facts.leavesWhenWritten, worse(leaves, written.leaves)) };
    }
    return facts;
  }

  operator(name: string): Outcome {
    return this.#worstOf(this.#names.operators.get(name) ?? []);
  }

  /** A relation's name is also the name of its row type. */
  type(name: string): Outcome {
    return worst(this.#worstOf(this.#names.types.get(name) ?? []), this.relation(null, name) ?? HARMLESS);
  }

  field(name: string): Outcome {
    return this.#worstOf(this.#names.fields.get(name) ?? []);
  }

  source(text: string): Outcome {
    const source = readSource(text, 'plpgsql');
    return worst(source, this.#worstOf([...this.#names.reachedBy(source)]));
  }

  #worstOf(ids: readonly string[]): Outcome {
    let outcome = HARMLESS;
    for (const id of ids) outcome = worst(outcome, this.#closure.outcomeOf(id));
    return outcome;
  }
}

const TELLS_TIME: Thing = { ...HARMLESS, asksTime: true };
const OF_SEQUENCES: ReadonlySet<string> = new Set(['currval', 'lastval', SEQUENCE_STATE]);

const ANYTHING = 'anything';
const ANY_FUNCTION = 'any function';
const ANY: ReadonlySet<string> = new Set([ANYTHING, ANY_FUNCTION]);

function thingOf([, , name, kind]: FunctionRow, source: SourceFacts | null): Thing {
  switch (kind) {
    case 'trusted':
      return RUNNING_TEXTS.has(name) ? { harm: 'runs a text', leaves: 'state' } : HARMLESS;
    case 'source':
      return source ?? { harm: 'too long to be read', leaves: 'unknown' };
    case 'volatile':
      return HARMLESS_EXTENSIONS.has(name) ? HARMLESS : { harm: 'volatile', leaves: LEAVING_UNSEEN_THINGS.has(name) ? 'unknown' : 'state' };
    case 'trigger':
      return { harm: 'volatile', leaves: 'nothing' };
    case 'opaque':
      return { harm: 'in a language that is not read', leaves: 'state' };
    case 'keeping':
      return { harm: 'keeps variables for the session', leaves: 'unknown' };
    default:
      return kind satisfies never;
  }
}

/** Resolves names to graph node IDs and back. Relations are identified by name, all other objects by OID. */
class Names {
  /** For each relation name, the schemas that contain such a relation. */
  readonly schemas: Map<string, readonly string[]> = new Map();
  /** Function node IDs, keyed by both `name` and `schema.name`. */
  readonly functions: Map<string, string[]> = new Map();
  readonly fields: Map<string, string[]> = new Map();
  readonly operators: Map<string, string[]> = new Map();
  readonly types: Map<string, string[]> = new Map();
  /** The kinds of the relations whose contents differ between servers, keyed by `schema.name`. */
  readonly #kinds: Map<string, RelationKind> = new Map();
  readonly #functionLabels: Map<string, string> = new Map();
  readonly #labels: Map<string, string> = new Map();
  readonly #labelled: readonly LabelRow[];

  constructor(catalog: Catalog) {
    this.#labelled = catalog.labels;
    for (const [schema, kind, names] of catalog.relations) {
      const only = [schema];
      for (const name of names.split('\u0001')) {
        // Most names occur in one schema only, so those relations share a single array.
        const known = this.schemas.get(name);
        this.schemas.set(name, known === undefined ? only : [...known, schema]);
        if (kind !== '') this.#kinds.set(`${schema}.${name}`, kind);
      }
    }
    for (const [id, schema, name] of catalog.labels) this.#labels.set(String(id), `${schema}.${name}`);
    for (const [id, schema, name, , , onRow] of catalog.functions) {
      add(this.functions, name, `f${id}`);
      add(this.functions, `${schema}.${name}`, `f${id}`);
      this.#functionLabels.set(`f${id}`, `${schema}.${name}()`);
      if (onRow) add(this.fields, name, `f${id}`);
    }
    for (const [, name, functionId] of catalog.operators) add(this.operators, name, `f${functionId}`);
    // PostgreSQL names the array type by prefixing an underscore.
    for (const [id, , name] of catalog.types) for (const each of [name, `_${name}`]) add(this.types, each, `t${id}`);
  }

  /** Returns true if several relations or types have this name, so that its meaning depends on the search path. */
  isAmbiguous(name: string): boolean {
    return (this.schemas.get(name)?.length ?? 0) > 1 || (this.types.get(name)?.length ?? 0) > 1;
  }

  kindOf(schema: string, name: string): RelationKind {
    return this.#kinds.get(`${schema}.${name}`) ?? '';
  }

  /** Converts an edge endpoint to a node ID by replacing a relation's OID with its qualified name. */
  idOf(end: string): string {
    const letter = end.charAt(0);
    return letter === 'r' || letter === 'w' ? letter + (this.#labels.get(end.slice(1)) ?? end.slice(1)) : end;
  }

  labelOf(id: string): string {
    const letter = id.charAt(0);
    return letter === 'r' || letter === 'w' ? id.slice(1) : (this.#functionLabels.get(id) ?? '');
  }

  /** Yields the relations that need the primary in themselves, with their effects. */
  *relations(): IterableIterator<readonly [id: string, thing: Thing]> {
    for (const [, schema, name] of this.#labelled) {
      const owner = schema === 'pg_catalog' ? relationOwner(schema, name) : null;
      if (owner !== null) yield [`r${schema}.${name}`, { harm: `tells of the ${owner}`, leaves: 'nothing' }];
      // A built-in rule turns an UPDATE of pg_settings into a SET, even through a view.
      if (owner !== null && name === 'pg_settings') yield [`w${schema}.${name}`, { harm: 'UPDATE', leaves: 'state' }];
    }
    for (const [full, kind] of this.#kinds) {
      yield [`r${full}`, { harm: HARM_OF_KIND[kind], leaves: 'nothing' }];
      // A write to a foreign table may be committed remotely regardless of the local transaction's outcome, so it must not be replayed.
      if (kind === 'foreign') yield [`w${full}`, { harm: HARM_OF_KIND[kind], leaves: 'state' }];
    }
  }

  /** Yields every node that the words in a function's source may refer to. A function that changes anything is assumed to write to every relation it names. */
  *reachedBy(source: SourceFacts): IterableIterator<string> {
    for (const word of source.words) {
      for (const schema of this.schemas.get(word) ?? []) {
        yield `r${schema}.${word}`;
        // Updates of pg_settings are detected by the source analysis itself.
        if (source.harm !== null && schema !== 'pg_catalog') yield `w${schema}.${word}`;
      }
      yield* this.types.get(word) ?? [];
    }
    for (const name of source.calls) yield* this.functions.get(name) ?? [];
    for (const name of source.fields) yield* this.fields.get(name) ?? [];
    for (const name of source.operators) yield* this.operators.get(name) ?? [];
    if (source.defines) yield 'd';
    if (source.usesAnything) yield ANYTHING;
    if (source.callsAnything) yield ANY_FUNCTION;
  }
}

function add(to: Map<string, string[]>, name: string, id: string): void {
  const known = to.get(name);
  if (known === undefined) to.set(name, [id]);
  else known.push(id);
}
