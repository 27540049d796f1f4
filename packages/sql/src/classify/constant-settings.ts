// Recognizes queries that only set settings to constants, or only select literals. Such a query has the same effect on
// any server. The router may therefore run a SET again if the server is lost before the new values were read back.

import { getListField, getRecordField, getStringNodeValue, getTextField, unwrapNode } from '../syntax/parse-tree.ts';
import type { ParseNode, ParseTree } from '../syntax/parser.ts';

/** The fields of a SELECT that has nothing but a select list. */
const BARE_SELECT_FIELDS: ReadonlySet<string> = new Set(['targetList', 'limitOption', 'op']);

/**
 * Returns true if each statement is SET, RESET, SHOW, DISCARD, or a SELECT of set_config() calls with constants. The
 * commands with which pools release all cursors, channels and locks also count.
 */
export function onlySetsConstants(tree: ParseTree): boolean {
  return (tree.stmts ?? []).every(({ stmt }) => {
    const node = unwrapNode(stmt);
    switch (node?.type) {
      case 'VariableSetStmt':
        // FROM CURRENT may copy a value from SET LOCAL.
        return getTextField(node.fields, 'kind') !== 'VAR_SET_CURRENT';
      case 'VariableShowStmt':
      case 'DiscardStmt':
      case 'UnlistenStmt':
        return true;
      case 'ClosePortalStmt':
        return getTextField(node.fields, 'portalname') === '';
      case 'SelectStmt':
        return isBareSelect(node.fields, isConstant);
      default:
        return false;
    }
  });
}

/** Returns true if each statement is a SELECT of literals without casts, such as a connection pool's `SELECT 1`. */
export function onlySelectsLiterals(tree: ParseTree): boolean {
  return (tree.stmts ?? []).every(({ stmt }) => {
    const node = unwrapNode(stmt);
    return node?.type === 'SelectStmt' && isBareSelect(node.fields, isLiteral);
  });
}

/** Returns true for a SELECT of nothing but one call with constant arguments, which therefore runs exactly once. */
export function isBareCall({ stmts = [] }: ParseTree): boolean {
  const node = stmts.length === 1 ? unwrapNode(stmts[0]!.stmt) : null;
  const isCall = (value: unknown): boolean => unwrapNode(value)?.type === 'FuncCall' && hasConstantArguments(value);
  if (node?.type !== 'SelectStmt') return false;
  return isBareSelect(node.fields, isCall) && getListField(node.fields, 'targetList').length === 1;
}

/** Applications often derive the key of an advisory lock from a name. */
const hasConstantArguments = (call: unknown): boolean =>
  getListField(unwrapNode(call)!.fields, 'args').every(
    each => isConstant(each, true) || (/^hashtext(?:extended)?$/.test(getCallName(each)) && hasConstantArguments(each)),
  );

const getCallName = (expression: unknown): string =>
  getListField(unwrapNode(expression)?.fields ?? {}, 'funcname')
    .map(getStringNodeValue)
    .join('.');

/** The grammar turns the literal N'…' into a cast to bpchar (gram.y). */
function isLiteral(expression: unknown): boolean {
  const node = unwrapNode(expression);
  if (node?.type !== 'TypeCast') return node?.type === 'A_Const';
  const typeName = getListField(getRecordField(node.fields, 'typeName') ?? {}, 'names').map(getStringNodeValue);
  return typeName.join('.') === 'pg_catalog.bpchar' && isLiteral(node.fields['arg']);
}

const isBareSelect = (fields: ParseNode, isAllowed: (value: unknown) => boolean): boolean =>
  Object.keys(fields).every(field => BARE_SELECT_FIELDS.has(field)) &&
  getListField(fields, 'targetList').every(target => isAllowed(unwrapNode(target)?.fields['val']));

/** Returns true for a literal, a parameter, either of these with a cast, or set_config() of such arguments. */
function isConstant(expression: unknown, isArgument = false): boolean {
  const node = unwrapNode(expression);
  if (node?.type === 'FuncCall' && !isArgument) {
    return (
      /^(?:pg_catalog\.)?(?:set_config|pg_advisory_unlock_all)$/.test(getCallName(expression)) &&
      getListField(node.fields, 'args').every(argument => isConstant(argument, true))
    );
  }
  const type = node?.type === 'TypeCast' ? unwrapNode(node.fields['arg'])?.type : node?.type;
  return type === 'A_Const' || type === 'ParamRef';
}
