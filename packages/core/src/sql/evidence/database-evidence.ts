import { relationOwner } from '../builtins.ts';
import { type DatabaseFacts, PLAIN_RELATION, type RelationFacts } from '../functions.ts';
import type { FunctionCall } from '../statement.ts';
import { type Closure, closure, HARMLESS, type Outcome, type Thing } from './closure.ts';
import { HARMLESS_EXTENSIONS, LEAVING_UNSEEN_THINGS, RUNNING_TEXTS } from './extensions.ts';
import { keepsMoment } from './moments.ts';
import { type Catalog, type FunctionRow, type LabelRow, type RelationKind, SEQUENCE_STATE, STATEMENT_TIME, TIME } from './questions.ts';
import { type Leftover, worse } from '../leftover.ts';
import { builtinHarm, builtinLeaves, readSource, type SourceFacts } from './source-code.ts';

/** Why a replica must not answer for a relation of this kind. */
const HARM_OF_KIND: Readonly<Record<RelationKind, string | null>> = {
  '': null,
  sequence: 'a sequence, of which replicas are told ahead',
  foreign: 'a foreign table',
  unlogged: 'an unlogged table, which replicas do not have',
  storage: 'a table of an access method of its own',
};

/** Several things of one name: the worst of each. */
const worst = (a: Outcome, b: Outcome): Outcome => ({
  harm: a.harm ?? b.harm,
  leaves: worse(a.leaves, b.leaves),
  asksTime: a.asksTime === true || b.asksTime === true,
});

/** What leads where in a database, as far as its catalogue was read: the reading builds it, and it does not change after that. */
export class DatabaseEvidence implements DatabaseFacts {
  readonly everywhere: Outcome;
  readonly worstLeftover: Leftover;
  /** Settings of an application's own that the database's code sets, by name. */
  readonly settings: ReadonlySet<string>;
  /** Settings that code takes back to what the login had; `all` stands for any. */
  readonly resets: ReadonlySet<string>;
  /** Code, a policy or a view asks for settings. */
  readonly asksForSettings: boolean;
  /** Code, a policy, a view or a default asks what the session has drawn from sequences. */
  readonly asksSequences: boolean;
  /** Code or a definition asks for the time of the statement, which is that of its transaction only in a plain text. */
  readonly asksStatementTime: boolean;
  /**
   * Plans hold what was true when they were made: a function that is declared to be immutable and is not, or the time as a constant in code. On one server that is the session's own past;
   * on a shared connection it would be another client's.
   */
  readonly keepsPast: boolean;
  /** What leaves anything may have left plans, too, that are nobody else's: as under a role that code takes for its transaction. */
  readonly leavesPlans: boolean;
  /** Code declares variables by names of tables or types that several schemas have, which mean what the search path of the first caller on a connection says. */
  readonly namesRows: boolean;
  /** What any change of a definition may leave in the session. */
  readonly leftByDefining: Leftover;
  /** A commit may have other servers commit, ahead of this one. */
  readonly hasForeignTables: boolean;
  readonly #names: Names;
  readonly #closure: Closure;
  /** What leads to harm beyond its own, as an unlogged table may by its policy. */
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
    // Most relations lead nowhere, and need not be followed.
    const leading = new Set([...things.keys(), ...edges.map(([from]) => from)]);
    // What is made of strings may use any relation.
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

  /** A relation is a type, too: that of its rows. */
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

/** Who is called what. Relations are known by their names, everything else by OID. */
class Names {
  /** Schemas that have a relation of the name. */
  readonly schemas: Map<string, readonly string[]> = new Map();
  /** By `name` and by `schema.name`. */
  readonly functions: Map<string, string[]> = new Map();
  readonly fields: Map<string, string[]> = new Map();
  readonly operators: Map<string, string[]> = new Map();
  readonly types: Map<string, string[]> = new Map();
  /** Those that are not the same on every server, by `schema.name`. */
  readonly #kinds: Map<string, RelationKind> = new Map();
  readonly #functionLabels: Map<string, string> = new Map();
  readonly #labels: Map<string, string> = new Map();
  readonly #labelled: readonly LabelRow[];

  constructor(catalog: Catalog) {
    this.#labelled = catalog.labels;
    for (const [schema, kind, names] of catalog.relations) {
      const only = [schema];
      for (const name of names.split('\u0001')) {
        // Most names are of one schema: its relations share one list.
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
    // The type of its arrays has a name, too.
    for (const [id, , name] of catalog.types) for (const each of [name, `_${name}`]) add(this.types, each, `t${id}`);
  }

  /** What it means is for the search path to say. */
  isAmbiguous(name: string): boolean {
    return (this.schemas.get(name)?.length ?? 0) > 1 || (this.types.get(name)?.length ?? 0) > 1;
  }

  kindOf(schema: string, name: string): RelationKind {
    return this.#kinds.get(`${schema}.${name}`) ?? '';
  }

  /** An end of an edge, under the name by which it is looked up. */
  idOf(end: string): string {
    const letter = end.charAt(0);
    return letter === 'r' || letter === 'w' ? letter + (this.#labels.get(end.slice(1)) ?? end.slice(1)) : end;
  }

  labelOf(id: string): string {
    const letter = id.charAt(0);
    return letter === 'r' || letter === 'w' ? id.slice(1) : (this.#functionLabels.get(id) ?? '');
  }

  /** Relations that no replica may read, by themselves. */
  *relations(): IterableIterator<readonly [id: string, thing: Thing]> {
    for (const [, schema, name] of this.#labelled) {
      const owner = schema === 'pg_catalog' ? relationOwner(schema, name) : null;
      if (owner !== null) yield [`r${schema}.${name}`, { harm: `tells of the ${owner}`, leaves: 'nothing' }];
      // A rule of PostgreSQL's own makes a SET of an UPDATE of it, through a view, too.
      if (owner !== null && name === 'pg_settings') yield [`w${schema}.${name}`, { harm: 'UPDATE', leaves: 'state' }];
    }
    for (const [full, kind] of this.#kinds) {
      yield [`r${full}`, { harm: HARM_OF_KIND[kind], leaves: 'nothing' }];
      // What is written there is committed by another server, whatever becomes of this one's transaction: it must not be done again.
      if (kind === 'foreign') yield [`w${full}`, { harm: HARM_OF_KIND[kind], leaves: 'state' }];
    }
  }

  /** What the words of a source may mean. One that changes anything may write to every relation that it names. */
  *reachedBy(source: SourceFacts): IterableIterator<string> {
    for (const word of source.words) {
      for (const schema of this.schemas.get(word) ?? []) {
        yield `r${schema}.${word}`;
        // Whether it updates pg_settings, the source tells itself.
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
