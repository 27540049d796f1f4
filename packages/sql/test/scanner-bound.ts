// Compares the references that the scanner finds in a statement with those that the parser finds.

import { collectReferences, type StatementReferences } from '../src/classify/collect-references.ts';
import { runToEnd } from '../src/classify/parse-statements.ts';
import { resolveScannedQuery, scanQuery } from '../src/classify/scanned-query.ts';
import { EMPTY_CATALOG_LOOKUP, fingerprintSql, NO_EFFECTS, type SqlParser } from '../src/index.ts';
import { unwrapNode } from '../src/syntax/parse-tree.ts';

const CATALOG_WITH_EVERY_NAME = { ...EMPTY_CATALOG_LOOKUP, getFunctionEffects: () => NO_EFFECTS };

const scan = (sql: string | Uint8Array) => runToEnd(scanQuery(Buffer.from(sql), 16));

function list(references: StatementReferences): string[] {
  const label = (kind: string, names: Iterable<string>) => [...names].filter(Boolean).map(name => `${kind} ${name}`);
  const qualify = ({ schema, name }: StatementReferences['relations'][number]) => `${schema ?? 'pg_catalog'}.${name}`;
  return [
    ...label('read', references.relations.map(qualify)),
    ...label('write', references.writtenRelations.map(qualify)),
    ...label('call', references.calls.map(qualify)),
    ...label('operator', references.operators.keys()),
    ...label('type', references.types),
    ...label('field', references.fieldNames),
    ...label('indirection', references.indirectionNames),
    ...(references.hasReturning ? ['returning'] : []),
    ...(references.writingClauses.has('select-into') ? ['a new table'] : []),
  ];
}

/**
 * Returns the parser's references that the scanner misses in the text, or in the fingerprint of its summary. Returns
 * null if either of them does not take the text.
 */
export function findMissedReferences(parser: SqlParser, sql: string): string[] | null {
  const scanned = scan(sql);
  const statements = scanned && parser.parse(sql)?.stmts;
  if (!scanned || !statements) return null;
  const { type, fields } = unwrapNode(statements[0]!.stmt)!;
  if (statements.length > 1 || !/^(?:Select|Insert|Update|Delete|Merge)Stmt$/.test(type)) return ['another command'];
  const expected = list(collectReferences(fields));
  return [scanned, scan(fingerprintSql(scanned.summary)!)!].flatMap(each => {
    const found = new Set(list(resolveScannedQuery(each, CATALOG_WITH_EVERY_NAME)));
    return expected.filter(reference => !found.has(reference));
  });
}
