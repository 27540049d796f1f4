// Makes a cluster match a file's roles and databases: reads the catalogs, plans and acts, until a plan is empty.

import { UnderstudyError } from '@understudy/core/cluster';
import { type Plan, type Problem, planDeclarations, type Step } from '@understudy/core/declarations';
import { sleep } from '@understudy/os';
import { AGENT_DATABASE, type Connection } from '@understudy/postgres/client';
import type { ApplyResult } from '../api/types.ts';
import { readCatalog } from './catalog.ts';
import { type DeclaredFile, toDeclarationsError } from './file.ts';
import type { Primary } from './primary.ts';
import { type Records, readRecords, type Start, writeRecords } from './records.ts';
import { type ClusterActions, type Failure, isConnectionLoss, runOtherSteps, runRoleSteps } from './run-steps.ts';
import { VerifierFinder } from './verifiers.ts';

/** A pass may fail because of a migration or a failover, and what it does may need a further one. */
const MAX_PASSES = 8;
const RETRY_DELAY_MS = 500;
/** Two runs take turns. The lock is in the agents' database, where no application has locks. */
const LOCK_SQL = "BEGIN; SET LOCAL lock_timeout = 0; SELECT pg_advisory_lock(hashtext('understudy apply')); COMMIT";

export interface ReconcileTarget extends ClusterActions {
  readonly superuserRole: string;
  /** Waits for a primary, and calls `use`. The connections end if that primary is replaced. */
  withPrimary<T>(use: (primary: Primary) => Promise<T>): Promise<T>;
  /** Resolves to those of the roles that have sessions, or may have. */
  findRolesWithSessions(roles: readonly string[]): Promise<readonly string[]>;
  /** Resolves to what precedes the extension's creation, as phrases. Throws `extension-missing`. */
  planExtension(name: string): Promise<readonly string[]>;
}

export interface ReconcileOptions {
  readonly dryRun?: boolean | undefined;
  /** Absent for `understudy apply`. */
  readonly start?: Start | undefined;
}

/**
 * Throws `bad-declarations` with all mistakes, before any change. Other failures are in the result, unless
 * `withPrimary` throws before any change.
 */
export function reconcile(
  target: ReconcileTarget,
  declared: DeclaredFile,
  options: ReconcileOptions = {},
): Promise<ApplyResult> {
  return new Reconciler(target, declared, options).run();
}

class Reconciler {
  readonly #target: ReconcileTarget;
  readonly #declared: DeclaredFile;
  readonly #options: ReconcileOptions;
  readonly #verifiers: VerifierFinder;
  readonly #changes = new Set<string>();
  /** By the text of the step. */
  readonly #failures = new Map<string, Failure>();
  #lastPlan: Plan | null = null;
  #hasWritten = false;

  constructor(target: ReconcileTarget, declared: DeclaredFile, options: ReconcileOptions) {
    this.#target = target;
    this.#declared = declared;
    this.#options = options;
    this.#verifiers = new VerifierFinder(declared.passwords);
  }

  async run(): Promise<ApplyResult> {
    for (let pass = 1; ; pass++)
      try {
        const result = await this.#target.withPrimary(primary =>
          primary.connect(AGENT_DATABASE, connection => this.#runPass(primary, connection, pass < MAX_PASSES)),
        );
        if (result !== null) return result;
      } catch (error) {
        if (pass < MAX_PASSES && isConnectionLoss(error)) await sleep(RETRY_DELAY_MS);
        else if (error instanceof UnderstudyError && !this.#hasWritten) throw error;
        else return this.#finish([(error as Error).message]);
      }
  }

  /** Returns null if the cluster must be read again. */
  async #runPass(primary: Primary, connection: Connection, mayAct: boolean): Promise<ApplyResult | null> {
    const { dryRun, start } = this.#options;
    if (!dryRun) await connection.query(LOCK_SQL);
    const records = await readRecords(connection, start);
    const plan = (this.#lastPlan = await this.#plan(primary, connection, records));
    const isGivenUp = ({ text }: Step): boolean => this.#failures.get(text)?.isFinal === true;
    // A role must not be dropped while it has sessions.
    const stuckRoles = new Set(
      plan.steps.filter(each => isGivenUp(each) && each.path[0] === 'roles').map(({ path }) => path[1]),
    );
    const steps = plan.steps.filter(
      each => mayAct && !isGivenUp(each) && !(each.path[0] === 'roles' && stuckRoles.has(each.path[1])),
    );

    const extensions = await this.#planExtensions(steps);
    await connection.query('BEGIN');
    const problems = [
      ...this.#declared.problems,
      ...plan.problems,
      ...extensions.problems,
      ...(await runRoleSteps(connection, steps, dryRun ? null : this.#target)),
    ];
    if (problems.length > 0) throw toDeclarationsError(this.#declared.file, problems);
    if (dryRun) return { ...this.#finish([]), changes: steps.map(extensions.describe) };
    await writeRecords(connection, plan, records, start);
    this.#hasWritten ||= steps.length > 0;
    await connection.query('COMMIT');
    if (steps.length === 0)
      return this.#finish(
        plan.steps.map(({ text }) => `${text}: ${this.#failures.get(text)?.why ?? 'it is still to do'}`),
      );

    for (const { action, text } of steps) if (action.kind === 'role') this.#changes.add(text);
    await runOtherSteps(primary, connection, steps, this.#target, (step, failure) => {
      if (failure === null) this.#changes.add(extensions.describe(step));
      // One repetition gets past a concurrent change, such as a dropped table.
      else this.#failures.set(step.text, { ...failure, isFinal: failure.isFinal || this.#failures.has(step.text) });
    });
    return null;
  }

  async #plan(primary: Primary, connection: Connection, { applied, history }: Records): Promise<Plan> {
    const catalog = await readCatalog(primary, connection, this.#declared, applied);
    const absent = [...catalog.roles.keys()].filter(name => this.#declared.roles.get(name)?.absent);
    return planDeclarations({
      declarations: this.#declared,
      catalog,
      start: history,
      superuserRole: this.#target.superuserRole,
      passwords: await this.#verifiers.find(connection, catalog, history),
      rolesWithSessions: new Set(absent.length === 0 ? [] : await this.#target.findRolesWithSessions(absent)),
    });
  }

  /** Returns the extensions that cannot be installed, and a function that gives a step's text with its preparation. */
  async #planExtensions(
    steps: readonly Step[],
  ): Promise<{ readonly problems: readonly Problem[]; describe(step: Step): string }> {
    const problems: Problem[] = [];
    const texts = new Map<Step, string>();
    const byName = Map.groupBy(steps, ({ action }) => (action.kind === 'extension' ? action.name : null));
    for (const [name, [first]] of byName)
      try {
        const phrases = name === null ? [] : await this.#target.planExtension(name);
        if (phrases.length > 0) texts.set(first!, `${first!.text}; first ${phrases.join(', then ')}`);
      } catch (error) {
        if (!(error instanceof UnderstudyError)) throw error;
        // Any other obstacle is the cluster's, and must not hold up the rest of the file.
        if (error.code === 'extension-missing')
          problems.push({
            path: first!.path,
            message: `names ${name}, which is not installed on ${error.details['members']}. ${error.details['advice']}`,
          });
      }
    return { problems, describe: step => texts.get(step) ?? step.text };
  }

  #finish(remaining: readonly string[]): ApplyResult {
    return { changes: [...this.#changes], remaining, notes: this.#lastPlan?.notes ?? [] };
  }
}
