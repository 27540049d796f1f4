// Finds the SQL in a TypeScript file, and the names in it that PostgreSQL would resolve through the search path.

import { parseSync as parseTypeScript } from '@swc/core';
import { parseSync as parseSql } from 'libpg-query';

// biome-ignore lint/suspicious/noExplicitAny: both parsers return untyped trees
type Node = any;

function* walk(node: Node, key = ''): Generator<readonly [key: string, node: Node]> {
  if (typeof node !== 'object' || node === null) return;
  yield [key, node];
  for (const [name, child] of Object.entries(node)) yield* walk(child, name);
}

/** Returns the names and operators without a schema, including the operators that a construct implies. */
export function findPathLookups(sql: string): string[] {
  const nodes = [...walk(parseSql(sql))];
  const localNames = new Set([PLACEHOLDER, ...nodes.map(([, node]) => node.ctename)]);
  const unqualified = (name: Node[] | undefined): string[] => (name?.length === 1 ? [name[0].String.sval] : []);
  return nodes
    .flatMap(([key, node]) => [
      ...[node.funcname, node.names, node.collname, node.operName, node.useOp].flatMap(unqualified),
      // Besides plain operators: IN, LIKE, BETWEEN, NULLIF and IS DISTINCT FROM.
      ...(key === 'A_Expr' ? unqualified(node.name) : []),
      ...(node.relname && !node.schemaname && !localNames.has(node.relname) ? [node.relname] : []),
      ...(key === 'CaseExpr' && node.arg ? ['= of CASE'] : []),
      ...(node.usingClause || node.isNatural ? ['= of JOIN'] : []),
      ...(node.subLinkType === 'ANY_SUBLINK' && !node.operName ? ['= of IN'] : []),
      ...(key === 'TypeCast' && /^reg(class|type|proc|oper)/.test(node.typeName.names.at(-1).String.sval)
        ? (node.arg.A_Const?.sval?.sval.match(/^[a-z_]+$/) ?? [])
        : []),
      ...(key === 'DoStmt' ? ['DO'] : []),
    ])
    .filter(name => name !== PLACEHOLDER);
}

const PLACEHOLDER = 'interpolated';
const LOOKS_LIKE_SQL =
  /pg_catalog\.|::[a-z]|^\W*(?:SELECT|select|WITH|INSERT|UPDATE|DELETE|CALL|DO|LOCK|AND|OR|WHERE|CASE)\s|^[A-Z ]+;.*SELECT|^(?:NULLIF|COALESCE|pg_\w+)\(/;
const SETS_PATH = /^SET LOCAL search_path = pg_catalog, pg_temp;/;
/** What an interpolation can stand for. The interpolated SQL is checked where it is written. */
const FILLERS = [PLACEHOLDER, '', 'SELECT', 'SELECT true', "''"];
const CONTEXTS = ['', 'SELECT ', 'SELECT FROM ', 'SELECT true '];

/** Returns each string that looks like SQL or a part of it, as the texts between its interpolations. */
export function extractSql(source: string): (readonly string[])[] {
  return findSql(parseTypeScript(source, { syntax: 'typescript' }));
}

/**
 * Like {@link extractSql}, for the exported constants with these names and the constants that they use. Leaves out a
 * query that sets the path itself.
 */
export function extractExportedSql(source: string, names: ReadonlySet<string>): (readonly string[])[] {
  if (!source.match(/(?<=^export const )\w+/gm)?.some(name => names.has(name))) return [];
  const { body }: Node = parseTypeScript(source, { syntax: 'typescript' });
  const exported: Node[] = body.flatMap((each: Node) => each.declaration?.declarations ?? []);
  const constants: Node[] = [...exported, ...body.flatMap((each: Node) => each.declarations ?? [])];
  const setsPath = (node: Node) => [...walk(node)].some(([, each]) => SETS_PATH.test(each.cooked ?? ''));
  const used = new Set(exported.filter(each => names.has(each.id.value) && !setsPath(each)));
  for (const { init } of used)
    for (const [, { type, value }] of walk(init))
      if (type === 'Identifier') for (const each of constants) if (each.id.value === value) used.add(each);
  return [...used].flatMap(findSql);
}

function findSql(tree: Node): (readonly string[])[] {
  return [...walk(tree)]
    .map(([, node]): string[] =>
      node.type === 'StringLiteral' ? [node.value] : (node.quasis?.map((each: Node) => each.cooked) ?? []),
    )
    .filter(parts => LOOKS_LIKE_SQL.test(parts.join(PLACEHOLDER)));
}

/** Yields the texts in which at most `changes` interpolations are something other than a name. */
function* fill([first, ...rest]: readonly string[], changes: number): Generator<string> {
  if (rest.length === 0) return yield first!;
  for (const filler of changes === 0 ? [PLACEHOLDER] : FILLERS)
    for (const tail of fill(rest, filler === PLACEHOLDER ? changes : changes - 1)) yield first + filler + tail;
}

/** Like {@link findPathLookups}, for a result of {@link extractSql}. Returns null if no completion of it parses. */
export function findPathLookupsInFragment(parts: readonly string[]): string[] | null {
  for (const text of fill(parts, 3))
    for (const context of CONTEXTS) {
      try {
        return findPathLookups(context + text);
      } catch {
        // Another completion may parse.
      }
    }
  return null;
}
