// Builds catalog snapshots from hand-written rows, in which schemas are given by name.

import type { FunctionSourceAnalysis } from '../../src/catalog/function-source.ts';
import type {
  BuiltinCallRow,
  DependencyEdgeRow,
  FunctionKind,
  RelationKind,
  Signature,
} from '../../src/catalog/queries.ts';
import type { AccessRows } from '../../src/catalog/role-access.ts';
import { CatalogGraph, CatalogIndex, CatalogSnapshot } from '../../src/index.ts';

type Named<Rest extends readonly unknown[] = []> = readonly [id: number, schema: string, name: string, ...Rest];

export interface SampleCatalog {
  readonly relations: readonly Named<[RelationKind]>[];
  readonly functions: readonly Named<
    [FunctionKind, version: string, isField: boolean, language: string, isImmutable: boolean, definer?: number]
  >[];
  readonly operators: readonly Named[];
  readonly types: readonly Named[];
  readonly dependencies: readonly DependencyEdgeRow[];
  readonly builtinCalls: readonly BuiltinCallRow[];
  readonly signatures?: Readonly<Record<number, Signature>>;
  readonly implicitCasts?: readonly DependencyEdgeRow[];
  readonly rewrittenWrites?: readonly string[];
  readonly sourceFacts: ReadonlyMap<number, FunctionSourceAnalysis>;
}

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
    [ADMIN, 'admin', true, false],
    [APP, 'app', false, true],
    [GUEST, 'guest', false, false],
    [STAFF, 'staff', false, false],
    [DEPUTY, 'deputy', false, false],
  ],
  memberships: [
    [STAFF, GUEST],
    [DEPUTY, ADMIN],
  ],
  databases: [
    ['template1', ADMIN, true],
    ['guests', GUEST, false],
  ],
};

const schemaId = (name: string): number => ACCESS.schemas.find(row => row[1] === name)?.[0] ?? 99;

/** Returns the catalog as `role` sees it. */
export function snapshotOf(catalog: SampleCatalog, role: string | null = null): CatalogSnapshot {
  const index = new CatalogIndex();
  const isGlobal = ([from]: DependencyEdgeRow): boolean => from === '*' || from === 'd';
  index.apply({
    fingerprint: new Map(),
    changedParts: new Set(),
    access: ACCESS,
    global: {
      operators: catalog.operators.map(([id, schema, name]) => [id, schemaId(schema), name]),
      types: [],
      implicitCasts: catalog.implicitCasts ?? [],
      dependencies: catalog.dependencies.filter(isGlobal),
      builtinCalls: [],
      rewrittenWrites: (catalog.rewrittenWrites ?? []).map(id => [id]),
    },
    objects: [
      {
        relations: catalog.relations.map(([id, schema, name, kind]) => [id, schemaId(schema), name, kind]),
        functions: catalog.functions.map(
          ([id, schema, name, kind, version, isField, language, isImmutable, definer = null]) =>
            [
              id,
              schemaId(schema),
              name,
              kind,
              version,
              isField,
              language,
              isImmutable,
              definer,
              catalog.signatures?.[id] ?? null,
            ] as const,
        ),
        types: catalog.types.map(([id, schema, name]) => [id, schemaId(schema), name, id + ARRAY_OID_OFFSET]),
        dependencies: catalog.dependencies,
        builtinCalls: catalog.builtinCalls,
      },
    ],
    analyses: catalog.sourceFacts,
  });
  return new CatalogSnapshot(new CatalogGraph(index), role);
}
