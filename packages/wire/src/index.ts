// PostgreSQL's frontend/backend protocol, version 3, and SCRAM authentication. This package only encodes and decodes
// bytes; it does no I/O.

export type { BackendCancelKey } from './backend.ts';
export * as backend from './backend.ts';
export * from './bytes.ts';
export * from './channel-binding.ts';
export * from './fields.ts';
export * from './frames.ts';
export * as frontend from './frontend.ts';
export * from './md5.ts';
export * from './oauth-bearer.ts';
export { saslprep } from './saslprep.ts';
export * from './scram-client.ts';
export * from './scram-keys.ts';
export * from './scram-server.ts';
export * from './startup.ts';
export * from './types.ts';
