// Formats the last lines of a test run: the durations, why tests were skipped, and the totals.

import { writeFileSync } from 'node:fs';
import { relative } from 'node:path';

const SLOWEST_FILE_COUNT = 10;

/**
 * A Vitest reporter that writes `{ name, seconds }` for each test file to the file that TEST_DURATIONS_FILE names.
 * Unlike the JSON report, it knows the time of a file's imports and hooks.
 */
export default class DurationsReporter {
  onTestRunEnd(modules) {
    const files = modules.map(module => {
      const { collectDuration, duration } = module.diagnostic();
      return { name: relative('.', module.moduleId), seconds: (collectDuration + duration) / 1000 };
    });
    writeFileSync(process.env.TEST_DURATIONS_FILE, JSON.stringify(files));
  }
}

const formatRows = rows => rows.map(({ name, seconds }) => `${seconds.toFixed(1).padStart(8)} s  ${name}\n`).join('');

/** Formats the slowest of `files`, each of which is `{ name, seconds }`. */
export const formatSlowestFiles = (files, count = SLOWEST_FILE_COUNT) =>
  `Slowest files:\n${formatRows(files.toSorted((a, b) => b.seconds - a.seconds).slice(0, count))}`;

/** Prints the durations of the stages and of the slowest files, and writes them to `path` with those of all files. */
export function reportDurations(stages, files, path) {
  const total = { name: 'total', seconds: stages.reduce((sum, { seconds }) => sum + seconds, 0) };
  const head = `Stages:\n${formatRows([...stages, total])}`;
  writeFileSync(path, `${head}${formatSlowestFiles(files, Infinity)}`);
  process.stdout.write(`\n${head}${formatSlowestFiles(files)}All durations are in ${path}\n`);
}

/**
 * Returns the totals, after one line with the reasons if tests were skipped.
 *
 * @param tests The `assertionResults` of Vitest's JSON reports.
 * @param missing The requirements that tests have asked for in vain, with repetitions.
 */
export function formatTotals(tests, { passed, isFull, missing }) {
  const count = status => tests.filter(test => test.status === status).length;
  const [numPassedTests, numFailedTests] = [count('passed'), count('failed')];
  const numPendingTests = tests.length - numPassedTests - numFailedTests;
  const slow = tests.filter(test => !isFull && test.tags.includes('slow'));
  const others = numPendingTests - slow.length;
  const reasons = [];
  if (slow.length > 0) reasons.push(`${slow.length} slow tests, which \`npm run test:full\` runs`);
  if (missing.length > 0) reasons.push(`the tests that need ${[...new Set(missing)].sort().join(', ')}`);
  else if (others > 0)
    reasons.push(`${others} tests that do not apply to this platform${passed ? '' : ', or whose setup failed'}`);
  // A failed hook or a leaked process fails the run without failing a test.
  const failed = passed ? 0 : Math.max(1, numFailedTests);
  const why = reasons.length > 0 ? `Skipped: ${reasons.join('; ')}.\n` : '';
  return `${why}${numPassedTests} passed, ${failed} failed, ${numPendingTests} skipped\n`;
}
