// Performs the steps of one plan.

import { PostgresError } from '@understudy/core/cluster';
import { type Action, type Problem, quoteIdentifier, quoteLiteral, type Step } from '@understudy/core/declarations';
import { AGENT_DATABASE, type Connection } from '@understudy/postgres/client';
import pg from 'pg';
import { forEachDatabase, type Primary } from './primary.ts';

/** The steps that need more than the primary. Each throws if it fails. */
export interface ClusterActions {
  endSessions(role: string): Promise<unknown>;
  addExtension(name: string, database: string): Promise<unknown>;
}

/** Hears of each step that was tried. `failure` is null if it has succeeded. */
export type StepListener = (step: Step, failure: Failure | null) => void;

export interface Failure {
  readonly why: string;
  /** True if the step has waited for long, so that another attempt would only hold up other runs. */
  readonly isFinal: boolean;
}

const isLockTimeout = (error: unknown): boolean => error instanceof pg.DatabaseError && error.code === '55P03';
const LOCK_ADVICE = 'An open transaction is in the way; `understudy activity` lists those.';

/** Waits for the present transactions that have created a relation, and may have done so as the role. */
const awaitMigrationsSql = (role: string): string =>
  `DO ${quoteLiteral(`DECLARE open text[] := ARRAY(
    SELECT virtualtransaction FROM pg_locks l JOIN pg_stat_activity a USING (pid)
    WHERE locktype = 'relation' AND l.database = datid AND datname = current_database() AND mode = 'AccessExclusiveLock'
      AND relation NOT IN (SELECT oid FROM pg_class) AND pg_has_role(usesysid, ${quoteLiteral(role)}, 'MEMBER'));
  BEGIN WHILE EXISTS (SELECT FROM pg_locks WHERE virtualtransaction = ANY (open)) LOOP
    IF clock_timestamp() - statement_timestamp() > current_setting('lock_timeout')::interval THEN
      RAISE lock_not_available USING MESSAGE = 'a migration has not committed its new tables'; END IF;
    PERFORM pg_sleep(0.05); END LOOP; END`)}`;

/** These errors come from a statement's own names and values, and not from the moment (errcodes.txt). */
const BAD_INPUT = /^(0A|0L|22|2B|42|55P02|F0)/;

/**
 * DROP OWNED takes back a role's privileges, but would also drop an object that the role has been given since the plan
 * was made. The transaction therefore fails if it has deleted anything else from the catalogs.
 */
const GUARD_SQL = `DO $$ BEGIN IF EXISTS (SELECT FROM pg_stat_xact_sys_tables WHERE n_tup_del > 0 AND schemaname = 'pg_catalog'
    AND relname NOT IN ('pg_shdepend', 'pg_depend', 'pg_default_acl', 'pg_init_privs', 'pg_policy', 'pg_description',
      'pg_parameter_acl'))
  THEN RAISE 'the role owns an object by now'; END IF; END $$`;

type StepOf<Kind> = Step & { readonly action: Extract<Action, { kind: Kind }> };
const select = <Kind extends Action['kind']>(steps: readonly Step[], kind: Kind): readonly StepOf<Kind>[] =>
  steps.filter((step): step is StepOf<Kind> => step.action.kind === kind);

/** Returns true if the primary or the connection to it was lost. */
export const isConnectionLoss = (error: unknown): boolean =>
  error instanceof PostgresError && !['query-failed', 'authentication-failed'].includes(error.code);

/**
 * Runs the steps for roles in the connection's transaction, rehearses the others where that is possible, and returns
 * the mistakes that PostgreSQL finds. Throws any other error, such as a timeout for a lock. `cluster` is null in a dry
 * run.
 */
export async function runRoleSteps(
  connection: Connection,
  steps: readonly Step[],
  cluster: ClusterActions | null,
): Promise<readonly Problem[]> {
  const problems: Problem[] = [];
  const undo = 'ROLLBACK TO step';
  const run = async (sql: string): Promise<pg.DatabaseError | null> => {
    try {
      await connection.query(`SAVEPOINT step; ${sql}; RELEASE step`);
      return null;
    } catch (error) {
      if (!(error instanceof pg.DatabaseError && error.severity === 'ERROR')) throw error;
      await connection.query(`${undo}; RELEASE step`);
      return error;
    }
  };
  for (const { action, path, text } of steps) {
    const rehearsal = action.kind === 'cluster' && action.rehearsal && `${action.rehearsal}; ${undo}`;
    const sql = action.kind === 'role' ? action.sql : rehearsal;
    if (!sql) continue;
    let error = await run(sql);
    // A role can hold the lock on its own row, by changing its password in a transaction.
    if (isLockTimeout(error) && path[2] === 'absent' && cluster !== null) {
      await cluster.endSessions(String(path[1])).catch(() => undefined);
      error = await run(sql);
    }
    if (error === null) continue;
    if (!BAD_INPUT.test(error.code ?? '')) throw new Error(`${text}: ${describeFailure(error).why}`, { cause: error });
    problems.push({ path, message: `is refused by PostgreSQL: ${error.message}` });
  }
  return problems;
}

function describeFailure(error: Error & { readonly detail?: string | undefined; readonly action?: string }): Failure {
  const isFinal = isLockTimeout(error);
  const sentences = [error.message.replace(/\.?$/, '.'), error.detail, isFinal ? LOCK_ADVICE : error.action];
  return { why: sentences.filter(Boolean).join(' '), isFinal };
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
      onStep(step, describeFailure(error));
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
        // The later steps would each wait for the same transaction.
        let timeout: unknown = null;
        const run = async ({ sql, afterMigrationsOf }: StepOf<'database'>['action']): Promise<void> => {
          if (timeout !== null) throw timeout;
          try {
            if (afterMigrationsOf !== undefined) await each.query(awaitMigrationsSql(afterMigrationsOf));
            await each.query(sql);
          } catch (error) {
            if (isLockTimeout(error)) timeout = error;
            throw error;
          }
        };
        for (const step of own) await attempt(step, () => run(step.action));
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
