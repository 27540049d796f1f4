// The zod schemas that validate external data. They have an entry point of their own, because zod takes longer to load
// than the rest of core. Most processes, and all clients, can then avoid loading zod.

export * from './settings-schema.ts';
export { parseClusterState } from './state-schema.ts';
