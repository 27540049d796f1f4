// Virtual process IDs. A client's statements run on different backends, so its `processID` is a virtual number. Calls of pg_cancel_backend and pg_terminate_backend with such a number are rewritten to the real PID.

import type { Address } from '@understudy/core/routing';

/** Far above any PID that an operating system assigns, but still an int4. */
const FIRST = 0x4000_0000;
const LAST = 0x7fff_ffff;
const CANCELS = /\bpg_(?:cancel|terminate)_backend\b/i;

/** The backend process that runs a client's statement. */
export interface Backend {
  readonly address: Address;
  readonly processId: number;
}

/** A client that has a virtual process ID. */
export interface Cancellable {
  /** Null if no statement is running, or if the statement runs on a connection shared with other clients. */
  readonly backend: Backend | null;
  cancel(): Promise<void>;
}

const owners = new Map<number, WeakRef<Cancellable>>();
const gone = new FinalizationRegistry<number>(id => owners.delete(id));
let next = FIRST;

/** Allocates a virtual process ID for the client. It replaces the backend PID, which can change with every statement. */
export function newProcessId(owner: Cancellable): number {
  const id = next;
  next = next === LAST ? FIRST : next + 1;
  owners.set(id, new WeakRef(owner));
  gone.register(owner, id);
  return id;
}

/** Returns the client whose virtual process ID is `value` (a number or a string of digits), or undefined. */
export function ownerOf(value: unknown): Cancellable | undefined {
  const id = typeof value === 'string' && /^\d{10}$/.test(value) ? Number(value) : value;
  return typeof id === 'number' ? owners.get(id)?.deref() : undefined;
}

/** A query whose virtual process IDs were replaced by real ones. `address` is the server to run it on. It is null if the target client is not running anything, in which case any server will do. */
export interface Translated {
  readonly text: string;
  readonly values: unknown;
  readonly address: Address | null;
}

/** Replaces virtual process IDs in the text and parameters of a query. Returns null if the query calls neither pg_cancel_backend nor pg_terminate_backend, or contains no virtual ID. */
export function translate(text: string, values: unknown): Translated | null {
  if (!CANCELS.test(text)) return null;
  let found: Cancellable | undefined;
  const real = (value: unknown): unknown => {
    const owner = ownerOf(value);
    if (owner === undefined) return value;
    found = owner;
    // No backend has PID 0, so PostgreSQL reports that there is no such process.
    return owner.backend?.processId ?? 0;
  };
  const newValues = Array.isArray(values) ? values.map(real) : values;
  const newText = text.replace(/\b1\d{9}\b/g, digits => String(real(digits)));
  return found === undefined ? null : { text: newText, values: newValues, address: found.backend?.address ?? null };
}
