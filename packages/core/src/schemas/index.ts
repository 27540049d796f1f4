// Validation of external data. The schemas are separate from the types that they validate, because zod takes longer to
// load than the rest of core, and most processes and all clients do not need it.

export * from './settings-schema.ts';
export { parseClusterState } from './state-schema.ts';
