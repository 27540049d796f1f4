// Accessors for libpg_query's JSON parse tree. The format omits fields with a zero value, so each accessor has a
// default.

import type { ParseNode } from './parser.ts';

/** Returns a node's type and fields, or null if the value is not a node wrapped in its type name. */
export function unwrapNode(node: unknown): { readonly type: string; readonly fields: ParseNode } | null {
  if (!isRecord(node)) return null;
  for (const type in node) return isRecord(node[type]) ? { type, fields: node[type] } : null;
  return null;
}

export function isRecord(value: unknown): value is ParseNode {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

export function getTextField(node: ParseNode, field: string): string {
  const value = node[field];
  return typeof value === 'string' ? value : '';
}

export function getListField(node: ParseNode, field: string): readonly unknown[] {
  const value = node[field];
  return Array.isArray(value) ? value : [];
}

export function getRecordField(node: ParseNode, field: string): ParseNode | null {
  const value = node[field];
  return isRecord(value) ? value : null;
}

/** Returns the arguments in a list of DefElem nodes, by name. If an option is repeated, the last value wins. */
export function getOptions(list: readonly unknown[] = []): ReadonlyMap<string, unknown> {
  const options = list.map(node => unwrapNode(node)?.fields ?? {});
  return new Map(options.map(option => [getTextField(option, 'defname'), option['arg']]));
}

/** Returns the value of a String node, or an empty string for any other node. */
export function getStringNodeValue(node: unknown): string {
  const string = isRecord(node) ? getRecordField(node, 'String') : null;
  return string ? getTextField(string, 'sval') : '';
}

/**
 * Returns a constant as text: the content of a string, a number as written, `true` or `false`. Returns null for any
 * other node.
 */
export function getConstantText(node: unknown): string | null {
  const constant = isRecord(node) ? getRecordField(node, 'A_Const') : null;
  if (!constant) return null;
  const string = getRecordField(constant, 'sval');
  if (string) return getTextField(string, 'sval');
  const float = getRecordField(constant, 'fval');
  if (float) return getTextField(float, 'fval');
  const boolean = getRecordField(constant, 'boolval');
  if (boolean) return boolean['boolval'] === true ? 'true' : 'false';
  const integer = getRecordField(constant, 'ival');
  return integer ? String(integer['ival'] ?? 0) : null;
}

/** Returns true if the node is the constant NULL, with or without a cast. */
export function isNullConstant(node: unknown): boolean {
  if (!isRecord(node)) return false;
  return (
    getRecordField(node, 'A_Const')?.['isnull'] === true || isNullConstant(getRecordField(node, 'TypeCast')?.['arg'])
  );
}
