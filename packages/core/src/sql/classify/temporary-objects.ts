// Decides whether a read can observe the temporary objects of its session. If it cannot, a replica may run it.
//
// PostgreSQL looks in the temporary schema first for the name of a relation or type (recomputeNamespacePath in
// namespace.c). The name may be in the statement, in a string that a built-in function resolves, or in the body of any
// function that the statement reaches.

import type { CatalogIndex, NamedObject } from '../catalog/catalog-index.ts';
import type { StatementReferences } from './collect-references.ts';

/** The built-in functions and types that resolve names with the search path, or describe the catalog. */
const CATALOG_LOOKUPS =
  /^(?:pg_|has_|to_reg|reg(?:class|type)|current_schema|row_security_active|format_type|currtid)|_to_xml|_description$/;

/** The system schemas, including the temporary one, and the relations of pg_catalog. */
const SYSTEM_NAMES = /^(?:pg_|information_schema$)/;

/** `temporaryNames` are the names of the session's temporary relations and types. */
export function mayObserveTemporaryObjects(
  references: StatementReferences,
  temporaryNames: ReadonlySet<string>,
  index: CatalogIndex,
): boolean {
  // Only the functions of the kind `trusted`, which come from extensions, are known to run no SQL of the user.
  const runsSql = (id: string): boolean => index.functions.get(id)?.kind !== 'trusted';
  const reachesSql = ({ id }: NamedObject): boolean => index.getDependencies(id).some(runsSql);
  const isOrReachesSql = (object: NamedObject): boolean => runsSql(object.id) || reachesSql(object);
  const { relations, types, calls, fieldNames, indirectionNames, operators } = references;
  const calledNames = [...calls.map(({ name }) => name), ...indirectionNames];
  return (
    relations.some(({ schema, name }) => temporaryNames.has(name) || SYSTEM_NAMES.test(schema ?? name)) ||
    [...types, ...calledNames].some(name => temporaryNames.has(name) || CATALOG_LOOKUPS.test(name)) ||
    relations.some(({ name }) => index.relations.named(name).some(reachesSql)) ||
    [...types].some(name => [...index.types.named(name), ...index.castTypes.named(name)].some(reachesSql)) ||
    [...calledNames, ...fieldNames].some(name => index.functions.named(name).some(isOrReachesSql)) ||
    [...operators.keys()].some(name => index.operators.named(name).some(isOrReachesSql)) ||
    index.getDependencies('*').some(runsSql)
  );
}
