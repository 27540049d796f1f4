// The applications that go on after an error, written once for all drivers that hold one connection.
//
// A script in drivers/steps runs one step for each line of its input, and answers `ok` or with the error. The steps
// `connect`, `begin`, `commit`, `rollback` and `insert TABLE TOKEN` use the driver's own API. Any other line is SQL.

import { type Application, COMMITTED, dependentToken, joinOutcomes } from './application.ts';

const OK = 'ok';

/** Runs a step. Resolves to {@link COMMITTED}, or to the error. */
type Run = (step: string) => Promise<string>;

/** Each resolves to the outcome of a write. See `Shape`. */
const APPLICATIONS = {
  async careless(run: Run, token: string): Promise<string> {
    for (const step of ['begin', `insert debits ${token}`, `insert credits ${token}`]) await run(step);
    return joinOutcomes(await run('commit'), await run(`insert credits ${dependentToken(token)}`));
  },

  async 'careless-autocommit'(run: Run, token: string): Promise<string> {
    return joinOutcomes(await run(`insert debits ${token}`), await run(`insert credits ${dependentToken(token)}`));
  },

  async caught(run: Run, token: string): Promise<string> {
    const start = await untilError(run, ['begin', `insert debits ${token}`]);
    if (start !== COMMITTED) return start;
    for (const name of ['first_row', 'second_row']) {
      const row = await untilError(run, [`savepoint ${name}`, `insert credits ${token}`, `release savepoint ${name}`]);
      if (row !== COMMITTED) await run(`rollback to savepoint ${name}`);
    }
    return run('commit');
  },
};

export type StepShape = keyof typeof APPLICATIONS;

async function untilError(run: Run, steps: readonly string[]): Promise<string> {
  for (const step of steps) {
    const result = await run(step);
    if (result !== COMMITTED) return result;
  }
  return COMMITTED;
}

/** Returns an application that keeps the script's connection for as long as that works. */
export function driveSteps(script: Application, shape: StepShape): Application {
  let needsCheck = true;
  const run: Run = async step => {
    const answer = await script.write(step);
    needsCheck ||= answer !== OK;
    return answer === OK ? COMMITTED : answer;
  };
  return {
    async write(token) {
      if (needsCheck) {
        await run('rollback');
        const connection = (await run('select 1')) === COMMITTED ? COMMITTED : await run('connect');
        if (connection !== COMMITTED) return connection;
        needsCheck = false;
      }
      return APPLICATIONS[shape](run, token);
    },
    stop() {
      script.stop();
      needsCheck = true;
    },
  };
}
