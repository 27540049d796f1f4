import type { PreparedStatement } from '../servers/prepared.ts';

/** A unit of work; nothing counts but which one it is. */
type Unit = object;

/** What a message does to names. */
export interface NameChange {
  /** To be told what became of the message, and how many statements of its text were done. */
  settle(ok: boolean, done: number): void;
}

/** What a name means after a message. */
class Meaning implements NameChange {
  /** Null: nothing. */
  readonly statement: PreparedStatement | null;
  /** What it means if the message is not done. */
  before: Meaning | null;
  /** How many there are before it. */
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

/** A client that never waits for its answers may give a name its meaning again and again: older ones are forgotten. */
const MAX_DEPTH = 100;

/**
 * What the names of a client's prepared statements mean. Messages are read before those ahead of them are answered, so each is taken to be done; one that was not is left out
 * again. What rests on the outcome of an earlier unit {@link isOpen}, and cannot be said before that is answered.
 */
export class StatementNames {
  readonly #meanings = new Map<string, Meaning>();
  /** Names that were changed by units that may not be answered yet, with the last of them. */
  readonly #open = new Map<string, Unit>();
  /** The same for the empty name, which changes with every statement: a map would be rebuilt again and again. */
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

  /** An earlier unit than this one has changed the name, and may not be answered. */
  isOpen(name: string, unit: Unit | null): boolean {
    const by = name === '' ? this.#unnamedOpenBy : this.#open.get(name);
    return by !== undefined && by !== unit;
  }

  /** The statement has the name from here on. */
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

  /** Takes the names of all statements that have one. */
  takeAll(by: Unit): NameChange {
    return this.take([...this.#meanings.keys()].filter(Boolean), by);
  }

  /** All units but this one are answered. */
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
