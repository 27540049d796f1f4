// The HTTP API: health checks, status, events, metrics and operations.

export { createApi } from './create.ts';
export { toErrorResponse } from './errors.ts';
export type * from './facade.ts';
export { type ApiServer, serveApi } from './serve.ts';
export type * from './types.ts';
