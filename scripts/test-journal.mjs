// The journal of `npm run test:full`. It has a line of JSON for each result, so that an interrupted run can continue.

import { appendFileSync, existsSync, readFileSync } from 'node:fs';
import { relative } from 'node:path';

/** Returns the results so far: `{ name, isOk, seconds, passed, skipped, errors }`, for a test file or a stage. */
export const readJournal = file =>
  existsSync(file)
    ? readFileSync(file, 'utf8')
        .split('\n')
        .filter(Boolean)
        .map(line => JSON.parse(line))
    : [];

export const appendToJournal = (file, result) =>
  appendFileSync(file, `${JSON.stringify({ seconds: 0, passed: 0, skipped: 0, errors: [], ...result })}\n`);

/** Formats a result as a line, followed by its errors. */
export const formatResult = ({ name, isOk, seconds, errors }) =>
  [`${isOk ? 'ok    ' : 'FAILED'} ${name} (${seconds} s)`, ...errors.map(text => text.replaceAll(/^/gm, '    '))].join(
    '\n',
  );

/** A Vitest reporter. It prints each file's result, and adds it to the journal that TEST_JOURNAL names. */
export default class JournalReporter {
  #isInterrupted = false;
  #finished = 0;
  #total = 0;
  #vitest;

  onInit(vitest) {
    this.#vitest = vitest;
  }

  onTestRunStart(specifications) {
    this.#total = specifications.length;
    // A signal also ends the tests' servers, so a result after it would mean nothing.
    for (const signal of ['SIGINT', 'SIGTERM']) process.prependOnceListener(signal, () => (this.#isInterrupted = true));
  }

  onTestModuleEnd(module) {
    if (this.#isInterrupted) return;
    const tests = state => [...module.children.allTests(state)];
    const describe = (title, errors) =>
      // The stack of a timeout does not contain its message.
      errors.map(({ message, stack = '', diff = '' }) =>
        `${title}: ${stack.includes(message) ? stack : message}\n${diff}`.trim(),
      );
    const { collectDuration, duration } = module.diagnostic();
    // Vitest reports these at the end of a run, which an interrupted run does not reach.
    const unhandled = this.#vitest.state
      .getUnhandledErrors()
      .filter(error => error.VITEST_TEST_PATH === module.moduleId);
    const result = {
      name: relative('.', module.moduleId),
      isOk: module.ok() && unhandled.length === 0,
      seconds: Math.round((collectDuration + duration) / 1000),
      passed: tests('passed').length,
      skipped: tests('skipped').length,
      errors: [
        ...[module, ...module.children.allSuites()].flatMap(suite =>
          describe(suite.fullName ?? 'file', suite.errors()),
        ),
        ...tests('failed').flatMap(test => describe(test.fullName, test.result().errors)),
        ...describe('unhandled', unhandled),
      ],
    };
    appendToJournal(process.env.TEST_JOURNAL, result);
    process.stdout.write(`[${++this.#finished}/${this.#total}] ${formatResult(result)}\n`);
  }

  onTestRunEnd(_modules, unhandledErrors) {
    for (const error of unhandledErrors)
      process.stdout.write(`Unhandled in ${error.VITEST_TEST_PATH}: ${error.stack ?? error.message}\n`);
  }
}
