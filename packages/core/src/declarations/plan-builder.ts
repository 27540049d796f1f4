// Collects a plan item by item, and decides which differences may be acted on.
//
// An item is the smallest thing that a file declares, such as one membership. `understudy apply` acts on every
// difference. A start acts only on a value that its own file did not have at the last start, and that the cluster has
// not had since. Any other difference is someone's later work, such as an emergency lock-out or a newer file.

import { showName } from './sql-text.ts';
import type { Action, FilePath, Plan, PlanInputs, Problem, Step } from './types.ts';

export type Subject = readonly [kind: 'role' | 'database', name: string];
export type ItemKey = readonly [...Subject, ...string[]];

/** Recorded before an item's steps, so that they can be finished or taken back after an interruption. */
export const PENDING = 'pending';
/** The value of an item that its key describes completely. */
const HELD = 'held';

const ACTION_ORDER: readonly Action['kind'][] = [
  'role',
  'end-sessions',
  'cluster',
  'database',
  'drop-role',
  'extension',
];

export const toItemId = (key: readonly string[]): string => JSON.stringify(key);

interface Item {
  readonly key: ItemKey;
  readonly value?: string;
  /** Other values that mean the same. */
  readonly equivalents?: readonly string[];
  /** The roles that the steps name, each with its place in the file. */
  readonly needs?: readonly (readonly [role: string, path: FilePath])[];
}

export class PlanBuilder {
  readonly inputs: PlanInputs;
  /** The roles that exist once the steps so far have run. */
  readonly existingRoles: Set<string>;
  readonly problems: Problem[] = [];
  readonly notes: string[] = [];
  readonly #steps: Step[] = [];
  readonly #records = new Map<string, string | null>();
  readonly #declaredIds = new Set<string>();
  readonly #items = new Map<string, string>();
  readonly #appliedKeys: ReadonlyMap<string, readonly ItemKey[]>;
  /** By subject: true if it is being created, so that all its items are new, and false if it stays out of reach. */
  readonly #isCreated = new Map<string, boolean>();

  constructor(inputs: PlanInputs) {
    this.inputs = inputs;
    this.existingRoles = new Set(inputs.catalog.roles.keys());
    const keys = inputs.catalog.applied.keys().map(id => JSON.parse(id) as ItemKey);
    this.#appliedKeys = Map.groupBy(keys, key => toItemId(key.slice(0, 2)));
  }

  /** Declares an item. `steps` make it hold, and are empty if it does. Returns false if they will not run. */
  declare({ key, value = HELD, equivalents = [], needs = [] }: Item, steps: readonly Step[]): boolean {
    const { catalog, start, declarations } = this.inputs;
    const id = toItemId(key);
    const isSame = (other: string | undefined): other is string => other === value || equivalents.includes(other!);
    const [applied, started] = [catalog.applied.get(id), start?.items.get(id)];
    this.#declaredIds.add(id);
    this.#items.set(id, isSame(started) ? started : value);
    const isCreated = this.#isCreated.get(toItemId(key.slice(0, 2)));
    if (isCreated === false) return false;
    const isKnown = start?.onlyRecords || [applied, started, ...(start?.superseded.get(id) ?? [])].some(isSame);
    const isNew = isCreated ?? (start === null || !isKnown);
    const missing = needs.filter(([role]) => !this.existingRoles.has(role));
    for (const [role, path] of missing)
      if (isNew && !declarations.roles.has(role))
        this.problems.push({
          path,
          message: `names the role ${showName(role)}, which is not declared and does not exist`,
        });
    if (!isNew || missing.length > 0) return this.#leaveAlone(steps);
    this.#steps.push(...steps);
    // The steps for roles commit together with the records.
    if (steps.some(({ action }) => action.kind !== 'role')) {
      this.#records.set(id, PENDING);
      this.#keepStarted(id);
    } else if (!isSame(applied)) this.#records.set(id, value);
    return true;
  }

  #keepStarted(id: string): void {
    const started = this.inputs.start?.items.get(id);
    if (started === undefined) this.#items.delete(id);
    else this.#items.set(id, started);
  }

  /** Says whether the steps create a subject that is missing. Call this before its other items are declared. */
  recordMissing(subject: Subject, isCreated: boolean): void {
    this.#isCreated.set(toItemId(subject), isCreated);
  }

  /** Returns the item's applied value, which is {@link PENDING} while its steps may be unfinished. */
  getApplied(key: ItemKey): string | undefined {
    return this.inputs.catalog.applied.get(toItemId(key));
  }

  /** Lists the subject's applied items that have not been declared so far. */
  listUndeclared(subject: Subject): readonly ItemKey[] {
    return (this.#appliedKeys.get(toItemId(subject)) ?? []).filter(key => !this.#declaredIds.has(toItemId(key)));
  }

  /** Lists the names of the subjects of this kind that have applied items. */
  listAppliedNames(kind: Subject[0]): readonly string[] {
    return [...this.#appliedKeys.values()].flatMap(([key]) => (key![0] === kind ? [key![1]] : []));
  }

  /** Takes back an item that is no longer declared. A start does so only if its own file has had the item. */
  retire(key: ItemKey, steps: readonly Step[]): void {
    const id = toItemId(key);
    const { start } = this.inputs;
    if (this.#isCreated.get(toItemId(key.slice(0, 2))) === false) return;
    if (start !== null && (start.isFirst || start.onlyRecords || !start.items.has(id))) this.#leaveAlone(steps);
    else if (steps.length === 0) this.#records.set(id, null);
    else {
      this.#steps.push(...steps);
      this.#keepStarted(id);
    }
  }

  #leaveAlone(steps: readonly Step[]): false {
    for (const { text } of steps) this.notes.push(`\`understudy apply\` would ${text}.`);
    return false;
  }

  build(): Plan {
    const rank = ({ action }: Step): number => ACTION_ORDER.indexOf(action.kind);
    const steps = this.#steps.toSorted((a, b) => rank(a) - rank(b));
    return { steps, notes: this.notes, problems: this.problems, records: this.#records, items: this.#items };
  }
}
