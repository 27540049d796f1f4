// Maps a client's prepared statement names to statements. Pipelined messages are read before earlier ones have completed, so each change is applied optimistically, and ignored again if its message fails or is skipped.

import type { PreparedStatement } from '../servers/prepared.ts';

/** A request. Only its identity matters here. */
type Unit = object;

/** A message's change to statement names. */
export interface NameChange {
  /** Reports whether the message succeeded, and how many statements of its text completed. */
  settle(ok: boolean, done: number): void;
}

/** The statement that a name refers to after a message. */
class Meaning implements NameChange {
  /** Null if the name was removed. */
  readonly statement: PreparedStatement | null;
  /** The binding that applies if the message does not take effect. */
  before: Meaning | null;
  /** Number of earlier bindings in the chain. */
  depth: number;
  isDone = true;

  constructor(statement: PreparedStatement | null, before: Meaning | null) {
    this.statement = statement;
    this.before = before !== null && before.depth < MAX_DEPTH ? before : null;
    this.depth = this.before === null ? 0 : this.before.depth + 1;
  }

  settle(ok: boolean): void {
    this.isDone = ok;
  }
}

/** A client that never waits for responses can rebind a name indefinitely, so the chain is cut at this length. */
const MAX_DEPTH = 100;

/** The prepared statement names of one client. A name whose binding depends on the outcome of an earlier request {@link isPending}, and cannot be resolved until that request has completed. */
export class StatementNames {
  readonly #meanings = new Map<string, Meaning>();
  /** Names changed by requests that may not have completed, each with the last such request. */
  readonly #open = new Map<string, Unit>();
  /** The same for the unnamed statement. It changes with every statement, which would keep rehashing a map. */
  #unnamedOpenBy: Unit | undefined;

  get size(): number {
    return this.#meanings.size;
  }

  get openCount(): number {
    return this.#open.size + (this.#unnamedOpenBy === undefined ? 0 : 1);
  }

  get(name: string): PreparedStatement | null {
    return standing(this.#meanings.get(name))?.statement ?? null;
  }

  /** Returns true if an earlier request, which may not have completed, changed the name. */
  isOpen(name: string, unit: Unit | null): boolean {
    const by = name === '' ? this.#unnamedOpenBy : this.#open.get(name);
    return by !== undefined && by !== unit;
  }

  /** Binds the name to the statement. */
  give(name: string, statement: PreparedStatement, by: Unit): NameChange {
    return this.#change(name, statement, by);
  }

  take(names: readonly string[], by: Unit): NameChange {
    const changes = names.map(name => this.#change(name, null, by));
    return {
      settle: ok => {
        for (const change of changes) change.settle(ok);
      },
    };
  }

  /** Removes all names except the empty one. */
  takeAll(by: Unit): NameChange {
    return this.take([...this.#meanings.keys()].filter(Boolean), by);
  }

  /** Makes pending changes final. Call this when all requests other than `except` have completed. */
  settle(but: Unit | null): void {
    if (this.#unnamedOpenBy !== undefined && this.#unnamedOpenBy !== but) {
      this.#unnamedOpenBy = undefined;
      this.#forgetEarlier('');
    }
    if (this.#open.size === 0) return;
    for (const [name, by] of this.#open) {
      if (by === but) continue;
      this.#open.delete(name);
      this.#forgetEarlier(name);
    }
  }

  #forgetEarlier(name: string): void {
    const last = this.#meanings.get(name);
    const meaning = standing(last);
    if (meaning === null || meaning.statement === null) return void this.#meanings.delete(name);
    meaning.before = null;
    meaning.depth = 0;
    if (meaning !== last) this.#meanings.set(name, meaning);
  }

  #change(name: string, statement: PreparedStatement | null, by: Unit): Meaning {
    const change = new Meaning(statement, this.#meanings.get(name) ?? null);
    this.#meanings.set(name, change);
    if (name === '') this.#unnamedOpenBy = by;
    else this.#open.set(name, by);
    return change;
  }
}

function standing(meaning: Meaning | undefined): Meaning | null {
  let found = meaning ?? null;
  while (found !== null && !found.isDone) found = found.before;
  return found;
}
