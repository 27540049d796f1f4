// The list of clients: what routers and servers report, how the two are joined, and how an operator selects from it.

export * from './index-usage.ts';
export * from './join.ts';
export * from './select.ts';
export * from './server-sql.ts';
export type * from './types.ts';
export * from './wording.ts';
