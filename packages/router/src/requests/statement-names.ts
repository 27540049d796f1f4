// Maps a client's prepared statement names to statements. Pipelined messages are read before earlier ones have
// completed, so each change to the map is applied optimistically. A change is reverted if the message that made it
// fails or is skipped.

import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';

/** A client request, used only for comparison by reference. */
type RequestIdentity = object;

/**
 * A change that one client message makes to the prepared statement names. The change is reverted if the message is
 * reported as failed.
 */
export interface StatementNameChange {
  /**
   * Reports whether the message succeeded. `completedCount` is the number of SQL statements in the message that
   * completed.
   */
  reportOutcome(ok: boolean, completedCount: number): void;
}

/** The statement that a name refers to after a message. */
class NameBinding implements StatementNameChange {
  /** Null if the name was removed. */
  readonly statement: ClientPreparedStatement | null;
  /** The binding that applies if the message does not take effect. */
  previous: NameBinding | null;
  /** Number of earlier bindings in the chain. */
  depth: number;
  /** True until the message is reported as failed or skipped. If false, `previous` applies instead. */
  isApplied = true;

  constructor(statement: ClientPreparedStatement | null, previous: NameBinding | null) {
    this.statement = statement;
    this.previous = previous !== null && previous.depth < MAX_BINDING_CHAIN_LENGTH ? previous : null;
    this.depth = this.previous === null ? 0 : this.previous.depth + 1;
  }

  reportOutcome(ok: boolean): void {
    this.isApplied = ok;
  }
}

/** A client that never waits for responses can rebind a name indefinitely, so the chain is cut at this length. */
const MAX_BINDING_CHAIN_LENGTH = 100;

/**
 * The prepared statement names of one client. A name is pending ({@link isPending}) while its binding depends on the
 * outcome of an earlier request. A pending name cannot be resolved until that request has completed.
 */
export class PreparedStatementNames {
  readonly #bindings = new Map<string, NameBinding>();
  /** Maps each pending name to the last request that changed it. That request may not have completed yet. */
  readonly #pending = new Map<string, RequestIdentity>();
  /**
   * Like `#pending`, for the unnamed statement. This is a separate field because the unnamed statement changes with
   * almost every request, which would make the map rehash constantly.
   */
  #unnamedChangedBy: RequestIdentity | undefined;
  #namedBytes = 0;

  /** The size of the named statements' names and texts. */
  get namedBytes(): number {
    return this.#namedBytes;
  }

  /** Like `namedBytes`, with the unnamed statement. */
  get totalBytes(): number {
    return this.#namedBytes + sizeOf('', this.get(''));
  }

  hasNameWithPrefix(prefix: string): boolean {
    return [...this.#bindings.keys()].some(name => name.startsWith(prefix));
  }

  /** Number of named statements. A removed statement counts until its removal is confirmed. */
  get namedCount(): number {
    return this.#bindings.size - (this.#bindings.has('') ? 1 : 0);
  }

  get pendingCount(): number {
    return this.#pending.size + (this.#unnamedChangedBy === undefined ? 0 : 1);
  }

  get(name: string): ClientPreparedStatement | null {
    return findEffectiveBinding(this.#bindings.get(name))?.statement ?? null;
  }

  /** Returns true if an earlier request, which may not have completed, changed the name. */
  isPending(name: string, request: RequestIdentity | null): boolean {
    const changedBy = name === '' ? this.#unnamedChangedBy : this.#pending.get(name);
    return changedBy !== undefined && changedBy !== request;
  }

  remove(names: readonly string[], changedBy: RequestIdentity): StatementNameChange {
    const changes = names.map(name => this.define(name, null, changedBy));
    return {
      reportOutcome: ok => {
        for (const change of changes) change.reportOutcome(ok, 0);
      },
    };
  }

  /** Removes all named statements. The unnamed statement stays. */
  removeAll(changedBy: RequestIdentity): StatementNameChange {
    return this.remove([...this.#bindings.keys()].filter(Boolean), changedBy);
  }

  /**
   * Makes the pending changes final, except those made by the request `except`. Call this when all other requests have
   * completed.
   */
  confirmPending(except: RequestIdentity | null): void {
    if (this.#unnamedChangedBy !== undefined && this.#unnamedChangedBy !== except) {
      this.#unnamedChangedBy = undefined;
      this.#dropHistory('');
    }
    if (this.#pending.size === 0) return;
    for (const [name, changedBy] of this.#pending) {
      if (changedBy === except) continue;
      this.#pending.delete(name);
      this.#dropHistory(name);
    }
  }

  #dropHistory(name: string): void {
    const last = this.#bindings.get(name);
    const binding = findEffectiveBinding(last);
    if (name !== '') this.#namedBytes += sizeOf(name, binding?.statement) - sizeOf(name, last?.statement);
    if (binding === null || binding.statement === null) return void this.#bindings.delete(name);
    binding.previous = null;
    binding.depth = 0;
    if (binding !== last) this.#bindings.set(name, binding);
  }

  /** Binds the name to the statement, or with null removes it. */
  define(name: string, statement: ClientPreparedStatement | null, changedBy: RequestIdentity): StatementNameChange {
    const last = this.#bindings.get(name) ?? null;
    const change = new NameBinding(statement, last);
    if (name !== '') this.#namedBytes += sizeOf(name, statement) - sizeOf(name, last?.statement);
    this.#bindings.set(name, change);
    if (name === '') this.#unnamedChangedBy = changedBy;
    else this.#pending.set(name, changedBy);
    return change;
  }
}

function findEffectiveBinding(binding: NameBinding | undefined): NameBinding | null {
  let found = binding ?? null;
  while (found !== null && !found.isApplied) found = found.previous;
  return found;
}

const sizeOf = (name: string, statement: ClientPreparedStatement | null | undefined): number =>
  statement ? name.length + statement.text.textAndParameterTypes.length : 0;

const MAX_PORTALS = 1_000;
const MAX_PORTAL_BYTES = 16 * 1024 * 1024;

/**
 * The statements of one client's portals. A portal ends with its transaction, but this class does not see transactions
 * end, so it forgets the oldest named ones. That is safe, because an Execute of an unknown portal goes to the primary.
 */
export class PortalNames {
  #unnamed: ClientPreparedStatement | null = null;
  readonly #named = new Map<string, ClientPreparedStatement>();
  #namedBytes = 0;

  get(name: string): ClientPreparedStatement | null {
    return name === '' ? this.#unnamed : (this.#named.get(name) ?? null);
  }

  /** Null removes the portal. */
  set(name: string, statement: ClientPreparedStatement | null): void {
    if (name === '') {
      this.#unnamed = statement;
      return;
    }
    this.#remove(name);
    if (statement === null) return;
    for (const oldest of this.#named.keys()) {
      if (this.#named.size < MAX_PORTALS && this.#namedBytes <= MAX_PORTAL_BYTES) break;
      this.#remove(oldest);
    }
    this.#named.set(name, statement);
    this.#namedBytes += sizeOf(name, statement);
  }

  /** Forgets the portals of statements above `maxBytes`. */
  removeLarge(maxBytes: number): void {
    if (sizeOf('', this.#unnamed) > maxBytes) this.#unnamed = null;
    for (const [name, statement] of this.#named) if (sizeOf(name, statement) > maxBytes) this.#remove(name);
  }

  #remove(name: string): void {
    this.#namedBytes -= sizeOf(name, this.#named.get(name));
    this.#named.delete(name);
  }
}
