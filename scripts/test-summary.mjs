// Formats the last lines of a test run: the slowest files, why tests were skipped, and the totals.

import { relative } from 'node:path';

const SLOWEST_FILE_COUNT = 10;

/** A Vitest reporter. Unlike the JSON report, it knows the time of a file's imports and hooks. */
export default class SlowestFilesReporter {
  onTestRunEnd(modules) {
    const lines = modules
      .map(module => {
        const { collectDuration, duration } = module.diagnostic();
        return { file: relative('.', module.moduleId), seconds: (collectDuration + duration) / 1000 };
      })
      .sort((a, b) => b.seconds - a.seconds)
      .slice(0, SLOWEST_FILE_COUNT)
      .map(({ file, seconds }) => `${seconds.toFixed(1).padStart(7)} s  ${file}\n`);
    process.stdout.write(`Slowest files:\n${lines.join('')}\n`);
  }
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
