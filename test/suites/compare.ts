// Compares the two runs of a module test by test.

import type { ModuleRun } from './run.ts';

export interface Comparison {
  /** The number of tests that ran on at least one side. */
  readonly total: number;
  readonly passedDirectly: number;
  readonly differing: readonly string[];
  /** Why the runs prove nothing, or null. */
  readonly error: string | null;
}

export function compareRuns(direct: ModuleRun, router: ModuleRun): Comparison {
  const pairs = Object.keys({ ...direct.results, ...router.results })
    .map(test => ({ test, plain: direct.results[test], routed: router.results[test] }))
    .filter(({ plain, routed }) => plain?.status !== 'skipped' || routed?.status !== 'skipped');
  const passedDirectly = pairs.filter(({ plain }) => plain?.status === 'passed').length;
  const error = direct.error ?? router.error ?? (passedDirectly === 0 ? 'no test passes directly' : null);
  // A test may accept several outputs, and one that depends on timing may fail only in the direct run.
  const differing = pairs.filter(
    ({ plain, routed }) =>
      routed?.status !== 'passed' && (plain?.status !== routed?.status || plain?.output !== routed?.output),
  );
  return {
    total: pairs.length,
    passedDirectly,
    differing: error === null ? differing.map(({ test }) => test) : [],
    error,
  };
}
