// Formats the result of a statement like psql's aligned and unaligned formats.

import type { StatementResult } from '@understudy/postgres/client';

export interface ResultFormat {
  /** The separator of unaligned columns, or null for an aligned table. */
  readonly separator: string | null;
  readonly isTuplesOnly: boolean;
  /** True to omit command tags. */
  readonly isQuiet: boolean;
}

/** The OIDs of int8, int2, int4, oid, xid, cid, float4, float8, money, numeric and xid8, which are right-aligned. */
const NUMERIC_TYPES: ReadonlySet<number> = new Set([20, 21, 23, 26, 28, 29, 700, 701, 790, 1700, 5069]);

/** Returns the lines to print, without line breaks at their ends. */
export function formatResult({ columns, rows, tag }: StatementResult, format: ResultFormat): readonly string[] {
  const { separator, isTuplesOnly, isQuiet } = format;
  const tagLines = !isQuiet && (columns === null || /^(INSERT|UPDATE|DELETE|MERGE)/.test(tag)) ? [tag] : [];
  if (columns === null) return tagLines;
  const names = columns.map(({ name }) => name);
  const footer = isTuplesOnly ? [] : [`(${rows.length} row${rows.length === 1 ? '' : 's'})`];
  if (separator !== null)
    return [...[...(isTuplesOnly ? [] : [names]), ...rows].map(row => row.join(separator)), ...footer, ...tagLines];
  const layout = columns.map(({ name, dataTypeID }, i) => {
    const width = rows.reduce((widest, row) => Math.max(widest, row[i]?.length ?? 0), name.length);
    const pad = (value: string): string =>
      NUMERIC_TYPES.has(dataTypeID) ? value.padStart(width) : value.padEnd(i === columns.length - 1 ? 0 : width);
    return { title: name.padStart((width + name.length) >> 1).padEnd(width), rule: '-'.repeat(width + 2), pad };
  });
  const header = [` ${layout.map(({ title }) => title).join(' | ')} `, layout.map(({ rule }) => rule).join('+')];
  const body = rows.map(row => ` ${layout.map(({ pad }, i) => pad(row[i] ?? '')).join(' | ')}`);
  return [...(isTuplesOnly ? [] : header), ...body, ...footer, '', ...tagLines];
}
