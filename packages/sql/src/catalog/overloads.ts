// Rules out the overloads of a function or operator that a statement cannot call.
//
// The router does not infer the type of each expression. It finds the user-defined types of which the statement can
// hold a value at all: through its relations, the types that it names, the results of its functions and operators, and
// implicit casts. A parameter of any other type accepts only an argument without a type of its own.

import { getBuiltinCategory } from '../builtins/functions.ts';
import { ANY_ARGUMENTS, type ArgumentShape } from '../statement/argument-shape.ts';
import type { CatalogFunction, CatalogIndex, NamedObject } from './catalog-index.ts';

/** The parts of a statement that decide which overloads it can call. */
export interface OverloadContext {
  readonly relations: readonly { readonly name: string }[];
  readonly writtenRelations: readonly { readonly name: string }[];
  readonly cteNames: ReadonlySet<string>;
  readonly types: ReadonlySet<string>;
  readonly fieldNames: ReadonlySet<string>;
  readonly indirectionNames: ReadonlySet<string>;
  /** For each unqualified function name, the arguments of each call. */
  readonly argumentShapes: ReadonlyMap<string, readonly ArgumentShape[]>;
  /** For each operator name, the operands of each use. */
  readonly operators: ReadonlyMap<string, readonly ArgumentShape[]>;
}

/** The search gives up beyond this number of types and relations. The statement may then hold a value of any type. */
const MAX_REACHED = 5_000;

/** The types of which a value can be made from some starting points. Types are identified as in a `Signature`. */
export class ReachableTypes {
  readonly #index: CatalogIndex;
  /** Null stands for all types. */
  #ids: Set<string> | null = new Set();

  constructor(index: CatalogIndex) {
    this.#index = index;
    this.add('*');
  }

  has(id: string): boolean {
    return this.#ids?.has(id) ?? true;
  }

  addAll(): void {
    this.#ids = null;
  }

  /** Adds a type or relation, the types that it is made of, and the targets of their implicit casts. */
  add(start: string): void {
    const pending = [start];
    for (let id = pending.pop(); id !== undefined && this.#ids !== null; id = pending.pop()) {
      if (this.#ids.has(id)) continue;
      if (this.#ids.add(id).size > MAX_REACHED) this.addAll();
      for (const to of this.#index.getDependencies(id)) if (to.startsWith('t') || to.startsWith('r')) pending.push(to);
      for (const to of this.#index.implicitCasts.get(id) ?? []) pending.push(to);
    }
  }
}

/** Decides for one statement which overloads it can call. Names are looked up in all schemas. */
export class OverloadFilter {
  readonly #index: CatalogIndex;
  readonly #context: OverloadContext;
  readonly #functionId: string | null;
  #types: ReachableTypes | null = null;

  /** @param functionId The function whose source `context` describes, if any. */
  constructor(index: CatalogIndex, context: OverloadContext, functionId: string | null = null) {
    this.#functionId = functionId;
    this.#index = index;
    this.#context = context;
  }

  /** Returns false if the function with this ID certainly accepts none of the lists of arguments. */
  mayAccept(id: string, shapes: readonly ArgumentShape[]): boolean {
    const signature = this.#index.functions.get(id)?.signature;
    if (signature === undefined || signature === null) return true;
    const [minCount, maxCount, parameterTypes] = signature;
    const fits = ({ kinds }: ArgumentShape): boolean =>
      kinds.every((kind, at) => {
        const type = parameterTypes[at] ?? null;
        if (type === null || kind === 'untyped' || (kind === 'row' && type.startsWith('r'))) return true;
        return (this.#types ?? this.#findTypes()).has(type);
      });
    return shapes.some(
      shape => shape.maxCount >= minCount && shape.minCount <= (maxCount ?? shape.minCount) && fits(shape),
    );
  }

  #findTypes(): ReachableTypes {
    const { relations, writtenRelations, cteNames, types, fieldNames, indirectionNames, argumentShapes, operators } =
      this.#context;
    const index = this.#index;
    const reached = new ReachableTypes(index);
    this.#types = reached;
    if (this.#functionId !== null) reached.add(this.#functionId);
    for (const { name } of [...relations, ...writtenRelations]) {
      // The columns of a temporary table are unknown.
      if (index.relations.named(name).length === 0 && !cteNames.has(name)) reached.addAll();
      for (const { id } of index.relations.named(name)) reached.add(id);
    }
    // `name(value)` and `value.name` can be casts as well as calls.
    for (const name of [...types, ...argumentShapes.keys(), ...fieldNames, ...indirectionNames])
      for (const { id } of index.findTypes(name)) reached.add(id);
    for (const name of types)
      for (const each of [name, name.replace(/^_/, '')])
        for (const { id } of index.relations.named(each)) reached.add(id);
    const getResults = ({ id }: NamedObject): readonly string[] => index.functions.get(id)?.signature?.[3] ?? [];
    for (const name of [...fieldNames, ...indirectionNames])
      for (const id of index.functions.named(name).flatMap(getResults)) reached.add(id);
    const uses = [
      ...[...argumentShapes].flatMap(([name, shapes]) => index.functions.named(name).map(to => ({ to, shapes }))),
      ...[...operators].flatMap(([name, shapes]) => index.operators.named(name).map(to => ({ to, shapes }))),
    ];
    // The result of one call can be the argument of another.
    for (let hasGrown = true; hasGrown;) {
      hasGrown = false;
      for (const { to, shapes } of uses) {
        if (getResults(to).every(id => reached.has(id)) || !this.mayAccept(to.id, shapes)) continue;
        for (const id of getResults(to)) reached.add(id);
        hasGrown = true;
      }
    }
    return reached;
  }
}

const TYPED_FIRST_ARGUMENT: readonly ArgumentShape[] = [{ ...ANY_ARGUMENTS, kinds: ['typed'], minCount: 1 }];
/** With one schema per tenant, following each name of each function to all its namesakes would take quadratic time. */
const MAX_NAMESAKES = 32;

/**
 * Returns the overloads that a function's source can call, by name. A name that is
 * missing from the result stands for all its overloads.
 */
export function findOverloadsCalledBy(
  index: CatalogIndex,
  { id, signature, analysis }: CatalogFunction,
): ReadonlyMap<string, readonly CatalogFunction[]> {
  const called = new Map<string, readonly CatalogFunction[]>();
  if (analysis === null || signature === null || signature[4] === true) return called;
  const { identifiers, calledNames, typedCalls, fieldNames, operators } = analysis;
  const names = [...typedCalls].filter(name => index.functions.named(name).some(each => each.signature?.[2][0]));
  const hasManyNamesakes = (name: string): boolean =>
    [index.relations, index.functions, index.types].some(table => table.named(name).length > MAX_NAMESAKES);
  if (names.length === 0 || [...identifiers].some(hasManyNamesakes)) return called;
  const context: OverloadContext = {
    relations: [],
    writtenRelations: [],
    cteNames: new Set(),
    types: identifiers,
    fieldNames,
    indirectionNames: new Set(),
    argumentShapes: new Map(
      [...calledNames].map(name => [name, typedCalls.has(name) ? TYPED_FIRST_ARGUMENT : [ANY_ARGUMENTS]]),
    ),
    operators: new Map([...operators].map(name => [name, [ANY_ARGUMENTS]])),
  };
  const filter = new OverloadFilter(index, context, id);
  for (const name of names) {
    const overloads = index.functions.named(name).filter(each => filter.mayAccept(each.id, TYPED_FIRST_ARGUMENT));
    // A call that no function accepts fails, unless it calls a built-in function or the index lacks an overload.
    if (overloads.length > 0 || getBuiltinCategory(name) !== null) called.set(name, overloads);
  }
  return called;
}
