// Roles, databases and privileges that a file declares: their validation, and the plan that makes a cluster match them.

export * from './parse.ts';
export * from './plan.ts';
export { quoteIdentifier, quoteLiteral, showName } from './sql-text.ts';
export * from './types.ts';
