// Builds catalog snapshots from hand-written objects, whose fields have names and defaults.

import { analyzeFunctionSource } from '../../src/catalog/function-source.ts';
import type {
  BuiltinCallRow,
  DependencyEdgeRow,
  FunctionKind,
  FunctionRow,
  RelationKind,
  Signature,
} from '../../src/catalog/queries.ts';
import type { AccessRows } from '../../src/catalog/role-access.ts';
import { CatalogGraph, CatalogIndex, CatalogSnapshot } from '../../src/index.ts';

interface SampleObject {
  readonly id: number;
  /** The default is `shop`. */
  readonly schema?: string;
  readonly name: string;
}

interface SampleRelation extends SampleObject {
  /** The default is an ordinary table or view. */
  readonly kind?: RelationKind;
}

/** The fields of {@link Signature}. */
export interface SampleSignature {
  readonly parameters: readonly (string | null)[];
  /** The number of parameters that have a default. */
  readonly optionalCount?: number;
  readonly results?: readonly string[];
  readonly isGeneric?: boolean;
}

/** By default, a function is written in SQL, and gets its effects from its source. */
export interface SampleFunction extends SampleObject {
  readonly kind?: FunctionKind;
  readonly language?: string;
  readonly source?: string;
  readonly isCallableAsField?: boolean;
  readonly isImmutable?: boolean;
  /** The owner of a SECURITY DEFINER function. */
  readonly definer?: number;
  readonly signature?: SampleSignature;
}

export interface SampleCatalog {
  readonly relations: readonly SampleRelation[];
  readonly functions: readonly SampleFunction[];
  /** An operator's `id` is that of its function. */
  readonly operators: readonly SampleObject[];
  readonly types: readonly SampleObject[];
  /** Each leads from an endpoint, such as `read(10)`, to one that it uses. */
  readonly dependencies: readonly DependencyEdgeRow[];
  readonly builtinCalls: readonly BuiltinCallRow[];
  readonly implicitCasts?: readonly DependencyEdgeRow[];
  readonly rewrittenWrites?: readonly string[];
}

// The endpoints of a `DependencyEdgeRow`.
export const read = (relationId: number): string => `r${relationId}`;
export const write = (relationId: number): string => `w${relationId}`;
export const cascade = (relationId: number): string => `c${relationId}`;
export const call = (functionId: number): string => `f${functionId}`;
export const typeOf = (typeId: number): string => `t${typeId}`;
export const ANY = '*';

/** The OID of a type's array is the type's OID plus this number. */
export const ARRAY_OID_OFFSET = 1_000;

const ADMIN = 1;
export const APP = 2;
export const GUEST = 3;
const STAFF = 4;
const DEPUTY = 5;

/** Only `guest` and its member `staff` can use the schema `private`. Any schema that is not listed is temporary. */
export const ACCESS: AccessRows = {
  schemas: [
    [1, 'pg_catalog', [ADMIN]],
    [2, 'shop', [0]],
    [3, 'other', [0]],
    [4, 'private', [GUEST]],
  ],
  roles: [
    [ADMIN, 'admin', true],
    [APP, 'app', false],
    [GUEST, 'guest', false],
    [STAFF, 'staff', false],
    [DEPUTY, 'deputy', false],
  ],
  memberships: [
    [STAFF, GUEST],
    [DEPUTY, ADMIN],
  ],
};

const schemaId = (name = 'shop'): number => ACCESS.schemas.find(row => row[1] === name)?.[0] ?? 99;

function toSignature({ parameters, optionalCount = 0, results = [], isGeneric = false }: SampleSignature): Signature {
  return [parameters.length - optionalCount, parameters.length, parameters, results, isGeneric];
}

function toFunctionRow(sample: SampleFunction): FunctionRow {
  const {
    id,
    schema,
    name,
    kind = 'source',
    language = 'sql',
    isCallableAsField = false,
    isImmutable = false,
    definer = null,
  } = sample;
  const version = '1';
  const signature = sample.signature === undefined ? null : toSignature(sample.signature);
  return [id, schemaId(schema), name, kind, version, isCallableAsField, language, isImmutable, definer, signature];
}

/** Returns the catalog as `role` sees it. */
export function snapshotOf(catalog: SampleCatalog, role: string | null = null): CatalogSnapshot {
  const index = new CatalogIndex();
  const isGlobal = ([from]: DependencyEdgeRow): boolean => from === ANY || from === 'd';
  index.apply({
    fingerprint: new Map(),
    changedParts: new Set(),
    access: ACCESS,
    global: {
      operators: catalog.operators.map(({ id, schema, name }) => [id, schemaId(schema), name]),
      types: [],
      implicitCasts: catalog.implicitCasts ?? [],
      dependencies: catalog.dependencies.filter(isGlobal),
      builtinCalls: [],
      rewrittenWrites: (catalog.rewrittenWrites ?? []).map(id => [id]),
    },
    objects: [
      {
        relations: catalog.relations.map(({ id, schema, name, kind = '' }) => [id, schemaId(schema), name, kind]),
        functions: catalog.functions.map(toFunctionRow),
        types: catalog.types.map(({ id, schema, name }) => [id, schemaId(schema), name, id + ARRAY_OID_OFFSET]),
        dependencies: catalog.dependencies,
        builtinCalls: catalog.builtinCalls,
      },
    ],
    analyses: new Map(
      catalog.functions.flatMap(({ id, source, language = 'sql' }) =>
        source === undefined ? [] : [[id, analyzeFunctionSource(source, language === 'sql' ? 'sql' : 'plpgsql')]],
      ),
    ),
  });
  return new CatalogSnapshot(new CatalogGraph(index), role);
}
