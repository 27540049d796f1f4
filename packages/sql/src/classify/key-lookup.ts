// Recognizes the queries whose plan cannot depend on the values of their parameters, because they read at most one row
// of each table, by a unique key.
//
// Source: var_eq_const and var_eq_non_const in src/backend/utils/adt/selfuncs.c

import type { CatalogLookup } from '../catalog/database-facts.ts';
import { getListField, getRecordField, getStringNodeValue, getTextField, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode } from '../syntax/parser.ts';

const ALLOWED_CLAUSES: ReadonlySet<string> = new Set([
  'targetList',
  'fromClause',
  'whereClause',
  'limitCount',
  'limitOffset',
  'limitOption',
  'op',
]);

/** Returns true for a name that the parser may have truncated. Each Parse of it causes a notice. */
const isLongName = (name: string): boolean => name.length >= 60 || (name.length >= 15 && /[^ -~]/.test(name));

interface Table {
  readonly alias: string;
  readonly keys: readonly (readonly string[])[];
}

/** `table` is null if the name is unqualified, and `name` is empty for `*`. */
interface Column {
  readonly table: string | null;
  readonly name: string;
}

/** The two sides of `=`. Null stands for a parameter. */
type Equality = readonly [Column | null, Column | null];

/**
 * Returns true for a SELECT of plain columns in which parameters determine a unique key of the first table, and each
 * join determines one of the next table. No other column may be compared, because a plan could use its index instead.
 * Each table must supply a result column, so that a RowDescription shows which tables the names refer to.
 */
export function isKeyLookup(statement: unknown, catalog: CatalogLookup): boolean {
  const node = unwrapNode(statement);
  if (node?.type !== 'SelectStmt') return false;
  const select = node.fields;
  const [from, ...moreTables] = getListField(select, 'fromClause');
  if (moreTables.length > 0 || !Object.keys(select).every(clause => ALLOWED_CLAUSES.has(clause))) return false;
  const tables = listTablesReadByKey(from, select['whereClause'], catalog);
  if (tables === null) return false;
  const results = getListField(select, 'targetList').map(target => {
    const fields = unwrapNode(target)?.fields ?? {};
    return isLongName(getTextField(fields, 'name')) ? null : toColumn(fields['val']);
  });
  if (!results.every(column => column !== null)) return false;
  const suppliesResult = ({ alias }: Table): boolean =>
    results.some(
      column => column.table === alias || (column.table === null && (tables.length === 1 || column.name === '')),
    );
  return (
    tables.every(suppliesResult) &&
    [select['limitCount'], select['limitOffset']].every(
      value => value === undefined || /^(?:A_Const|ParamRef)$/.test(unwrapNode(value)?.type ?? ''),
    )
  );
}

/** Returns the tables of a FROM item, or null unless each is read by a key. `where` must concern only the first. */
function listTablesReadByKey(item: unknown, where: unknown, catalog: CatalogLookup): readonly Table[] | null {
  const node = unwrapNode(item);
  if (node?.type !== 'JoinExpr') {
    const table = toTable(item, catalog);
    return table !== null && determinesKey(where, table, []) ? [table] : null;
  }
  const { jointype, larg, rarg, quals, alias } = node.fields;
  if (alias !== undefined || (jointype !== 'JOIN_INNER' && jointype !== 'JOIN_LEFT')) return null;
  const earlier = listTablesReadByKey(larg, where, catalog);
  const table = toTable(rarg, catalog);
  return earlier !== null && table !== null && determinesKey(quals, table, earlier) ? [...earlier, table] : null;
}

/** Returns true if the condition equates exactly the columns of one key with parameters or with earlier tables. */
function determinesKey(condition: unknown, table: Table, earlier: readonly Table[]): boolean {
  const isOwn = (side: Column | null): side is Column => side !== null && (side.table ?? table.alias) === table.alias;
  const isKnown = (side: Column | null): boolean => side === null || earlier.some(({ alias }) => alias === side.table);
  const names = listEqualities(condition)?.map(([a, b]) =>
    isOwn(a) && isKnown(b) ? a.name : isOwn(b) && isKnown(a) ? b.name : null,
  );
  return table.keys.some(key => key.length === names?.length && key.every(name => names.includes(name)));
}

/** Returns null unless the condition is a conjunction of equalities between columns and parameters. */
function listEqualities(condition: unknown): readonly Equality[] | null {
  const node = unwrapNode(condition);
  if (node?.type === 'BoolExpr' && node.fields['boolop'] === 'AND_EXPR') {
    const parts = getListField(node.fields, 'args').map(listEqualities);
    return parts.every(part => part !== null) ? parts.flat() : null;
  }
  if (node?.type !== 'A_Expr' || node.fields['kind'] !== 'AEXPR_OP' || listNames(node.fields, 'name').join() !== '=')
    return null;
  const { lexpr, rexpr } = node.fields;
  const isPlain = (side: unknown): boolean => unwrapNode(side)?.type === 'ParamRef' || toColumn(side) !== null;
  return isPlain(lexpr) && isPlain(rexpr) ? [[toColumn(lexpr), toColumn(rexpr)]] : null;
}

function toTable(item: unknown, catalog: CatalogLookup): Table | null {
  const node = unwrapNode(item);
  if (node?.type !== 'RangeVar') return null;
  const name = getTextField(node.fields, 'relname');
  const alias = getRecordField(node.fields, 'alias') ?? {};
  const names = [...Object.values(node.fields), ...Object.values(alias)];
  if ('colnames' in alias || names.some(each => typeof each === 'string' && isLongName(each))) return null;
  const keys = catalog.getLookupKeys(getTextField(node.fields, 'schemaname') || null, name);
  return { alias: getTextField(alias, 'aliasname') || name, keys };
}

function toColumn(expression: unknown): Column | null {
  const node = unwrapNode(expression);
  if (node?.type !== 'ColumnRef') return null;
  const names = listNames(node.fields, 'fields');
  return names.some(isLongName) ? null : { table: names.at(-2) ?? null, name: names.at(-1)! };
}

const listNames = (node: ParseNode, field: string): readonly string[] =>
  getListField(node, field).map(getStringNodeValue);
