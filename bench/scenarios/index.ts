// The list of all scenarios, and their selection by name.

import type { Scenario } from '../lib/scenario.ts';
import { COLD_START_SCENARIOS } from './cold-start.ts';
import { COPY_SCENARIOS } from './copy.ts';
import { IDLE_CLIENT_SCENARIOS } from './idle-clients.ts';
import { LATENCY_SCENARIOS } from './latency.ts';
import { LOGIN_STORM_SCENARIOS } from './login-storm.ts';
import { POINT_READ_SCENARIOS } from './point-reads.ts';
import { RESULT_SIZE_SCENARIOS } from './result-sizes.ts';
import { MIXED_SCENARIOS, WRITE_SCENARIOS } from './writes.ts';

export const SCENARIOS: readonly Scenario[] = [
  ...POINT_READ_SCENARIOS,
  ...WRITE_SCENARIOS,
  ...MIXED_SCENARIOS,
  ...RESULT_SIZE_SCENARIOS,
  ...COPY_SCENARIOS,
  ...LOGIN_STORM_SCENARIOS,
  ...COLD_START_SCENARIOS,
  ...LATENCY_SCENARIOS,
  ...IDLE_CLIENT_SCENARIOS,
];

/**
 * Returns the scenarios whose ID starts with one of the prefixes, or all if there are none. Throws if a prefix matches
 * nothing.
 */
export function selectScenarios(prefixes: readonly string[]): readonly Scenario[] {
  for (const prefix of prefixes) {
    if (!SCENARIOS.some(scenario => scenario.id.startsWith(prefix))) {
      throw new Error(`no part is called ${prefix}; there are ${SCENARIOS.map(scenario => scenario.id).join(', ')}`);
    }
  }
  return prefixes.length === 0
    ? SCENARIOS
    : SCENARIOS.filter(scenario => prefixes.some(prefix => matchesPrefix(scenario.id, prefix)));
}

/** Matches whole segments only, so that `points-extended-1` does not select `points-extended-128`. */
function matchesPrefix(id: string, prefix: string): boolean {
  return id === prefix || id.startsWith(`${prefix}-`);
}
