// Virtual process IDs. A client's statements run on different backends, so its `processID` is a virtual number. Calls
// of pg_cancel_backend and pg_terminate_backend with such a number are rewritten to the real PID.

import type { Address } from '@understudy/core/routing';

/** Far above any PID that an operating system assigns, but still an int4. */
const FIRST_VIRTUAL_PID = 0x4000_0000;
const LAST_VIRTUAL_PID = 0x7fff_ffff;
const SIGNAL_FUNCTION_PATTERN = /\bpg_(?:cancel|terminate)_backend\b/i;

/** The backend process that runs a client's statement. */
export interface BackendProcessAddress {
  readonly address: Address;
  readonly processId: number;
}

/** A client that has a virtual process ID. */
export interface CancellableClient {
  /** Null if no statement is running, or if the statement runs on a connection shared with other clients. */
  readonly backend: BackendProcessAddress | null;
  cancel(): Promise<void>;
}

const clientsByPid = new Map<number, WeakRef<CancellableClient>>();
const finalizer = new FinalizationRegistry<number>(id => clientsByPid.delete(id));
let nextPid = FIRST_VIRTUAL_PID;

/**
 * Allocates a virtual process ID for the client. The client uses this ID instead of a backend PID, because its backend
 * can change with every statement.
 */
export function allocateVirtualPid(client: CancellableClient): number {
  const id = nextPid;
  nextPid = nextPid === LAST_VIRTUAL_PID ? FIRST_VIRTUAL_PID : nextPid + 1;
  clientsByPid.set(id, new WeakRef(client));
  finalizer.register(client, id);
  return id;
}

/** Returns the client whose virtual process ID is `value` (a number or a string of digits), or undefined. */
export function findClientByVirtualPid(value: unknown): CancellableClient | undefined {
  const id = typeof value === 'string' && /^\d{10}$/.test(value) ? Number(value) : value;
  return typeof id === 'number' ? clientsByPid.get(id)?.deref() : undefined;
}

/**
 * A query in which virtual process IDs were replaced by real ones. `address` is the server that must run the query. If
 * the client to be cancelled or terminated has no backend, `address` is null and any server can run the query.
 */
export interface QueryWithRealPids {
  readonly text: string;
  readonly values: unknown;
  readonly address: Address | null;
}

/**
 * Replaces virtual process IDs in the text and parameters of a query with the PIDs of those clients' backends. Returns
 * null unless the query mentions pg_cancel_backend or pg_terminate_backend and also contains a virtual ID.
 */
export function translateVirtualPids(text: string, values: unknown): QueryWithRealPids | null {
  if (!SIGNAL_FUNCTION_PATTERN.test(text)) return null;
  let targetClient: CancellableClient | undefined;
  const toRealPid = (value: unknown): unknown => {
    const client = findClientByVirtualPid(value);
    if (client === undefined) return value;
    targetClient = client;
    // No backend has PID 0, so PostgreSQL reports that there is no such process.
    return client.backend?.processId ?? 0;
  };
  const newValues = Array.isArray(values) ? values.map(toRealPid) : values;
  const newText = text.replace(/\b1\d{9}\b/g, digits => String(toRealPid(digits)));
  return targetClient === undefined
    ? null
    : { text: newText, values: newValues, address: targetClient.backend?.address ?? null };
}
