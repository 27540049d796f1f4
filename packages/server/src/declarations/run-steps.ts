// Performs the steps of one plan.

import { PostgresError } from '@understudy/core/cluster';
import { type Action, type Problem, quoteIdentifier, type Step } from '@understudy/core/declarations';
import { AGENT_DATABASE, type Connection } from '@understudy/postgres/client';
import pg from 'pg';
import { forEachDatabase, type Primary } from './primary.ts';

/** The steps that need more than the primary. Each throws if it fails. */
export interface ClusterActions {
  endSessions(role: string): Promise<unknown>;
  addExtension(name: string, database: string): Promise<unknown>;
}

/** Hears of each step that was tried. `failure` is null if it has succeeded. */
export type StepListener = (step: Step, failure: string | null) => void;

/** These errors come from a statement's own names and values, and not from the moment (errcodes.txt). */
const BAD_INPUT = /^(0A|0L|22|2B|42|55P02|F0)/;

/**
 * DROP OWNED takes back a role's privileges, but would also drop an object that the role has been given since the plan
 * was made. The transaction therefore fails if it has deleted anything else from the catalogs.
 */
const GUARD_SQL = `DO $$ BEGIN IF EXISTS (SELECT FROM pg_stat_xact_sys_tables WHERE n_tup_del > 0 AND schemaname = 'pg_catalog'
    AND relname NOT IN ('pg_shdepend', 'pg_depend', 'pg_default_acl', 'pg_init_privs', 'pg_policy', 'pg_description',
      'pg_auth_members', 'pg_parameter_acl'))
  THEN RAISE 'the role owns an object by now'; END IF; END $$`;

type StepOf<Kind> = Step & { readonly action: Extract<Action, { kind: Kind }> };
const select = <Kind extends Action['kind']>(steps: readonly Step[], kind: Kind): readonly StepOf<Kind>[] =>
  steps.filter((step): step is StepOf<Kind> => step.action.kind === kind);

/** Returns true if the primary or the connection to it was lost. */
export const isConnectionLoss = (error: unknown): boolean =>
  error instanceof PostgresError && !['query-failed', 'authentication-failed'].includes(error.code);

/**
 * Runs the steps for roles in the connection's transaction, rehearses the others where that is possible, and returns
 * the mistakes that PostgreSQL finds. Throws any other error, such as a timeout for a lock.
 */
export async function runRoleSteps(connection: Connection, steps: readonly Step[]): Promise<readonly Problem[]> {
  const problems: Problem[] = [];
  const undo = 'ROLLBACK TO step';
  for (const { action, path } of steps) {
    const rehearsal = action.kind === 'cluster' && action.rehearsal && `${action.rehearsal}; ${undo}`;
    const sql = action.kind === 'role' ? action.sql : rehearsal;
    if (!sql) continue;
    try {
      await connection.query(`SAVEPOINT step; ${sql}; RELEASE step`);
    } catch (error) {
      if (!(error instanceof pg.DatabaseError && BAD_INPUT.test(error.code ?? ''))) throw error;
      problems.push({ path, message: `is refused by PostgreSQL: ${error.message}` });
      await connection.query(`${undo}; RELEASE step`);
    }
  }
  return problems;
}

/** Runs the other steps. One that fails holds up only those that rely on it. Throws if the primary is lost. */
export async function runOtherSteps(
  primary: Primary,
  connection: Connection,
  steps: readonly Step[],
  cluster: ClusterActions,
  onStep: StepListener,
): Promise<void> {
  const blocked = new Set<string>();
  const subjectOf = ({ path }: Step): string => JSON.stringify(path.slice(0, 2));
  const attempt = async (step: Step, work: () => Promise<unknown>): Promise<void> => {
    if (blocked.has(subjectOf(step))) return;
    try {
      await work();
      onStep(step, null);
    } catch (error) {
      if (isConnectionLoss(error) || !(error instanceof Error)) throw error;
      const { detail, action } = error as { detail?: string; action?: string };
      onStep(step, [error.message, detail, action].filter(Boolean).join(' '));
      if (step.action.kind !== 'database' && step.action.kind !== 'extension') blocked.add(subjectOf(step));
    }
  };

  for (const step of select(steps, 'end-sessions')) await attempt(step, () => cluster.endSessions(step.action.role));
  for (const step of select(steps, 'cluster'))
    await attempt(step, async () => {
      for (const statement of step.action.statements) await connection.query(statement);
    });
  const byDatabase = Map.groupBy(select(steps, 'database'), ({ action }) => action.database);
  await forEachDatabase(byDatabase.keys(), async database => {
    const own = byDatabase.get(database)!.filter(step => !blocked.has(subjectOf(step)));
    if (own.length > 0)
      await primary.connect(database, async each => {
        for (const step of own) await attempt(step, () => each.query(step.action.sql));
      });
  });
  for (const step of select(steps, 'drop-role'))
    await attempt(step, async () => {
      const role = quoteIdentifier(step.action.role);
      // Each gets a connection of its own, whose statistics hold no earlier deletion.
      for (const database of new Set([...step.action.databases, AGENT_DATABASE]))
        await primary.connect(database, each => each.query(`DROP OWNED BY ${role}; ${GUARD_SQL}`));
      await connection.query(`DROP ROLE ${role}`);
    });
  for (const step of select(steps, 'extension'))
    await attempt(step, () => cluster.addExtension(step.action.name, step.action.database));
}
