// The zod schemas that validate external data. The schemas have their own entry point, because zod takes longer to load
// than the rest of core. This lets all clients and most other processes avoid loading zod.

export { describeParseError, objectOf } from './fields.ts';
export { parseMemberReport } from './report-schema.ts';
export * from './settings-schema.ts';
export { parseClusterState } from './state-schema.ts';
