// Scenarios with writes: TPC-B alone, and mixed with point reads.

import type { Scenario } from '../lib/scenario.ts';
import { createPgbenchScenario } from './pgbench-scenario.ts';

export const WRITE_SCENARIOS: readonly Scenario[] = [
  createPgbenchScenario(
    { id: 'writes-32', title: 'TPC-B transactions, 32 clients' },
    { mode: 'extended', clients: 32, work: 'write', args: ['-b', 'tpcb-like'] },
  ),
];

export const MIXED_SCENARIOS: readonly Scenario[] = [
  createPgbenchScenario(
    { id: 'mix-32', title: '100 point reads for each TPC-B transaction, 32 clients' },
    { mode: 'extended', clients: 32, work: 'mixed', args: ['-b', 'select-only@100', '-b', 'tpcb-like@1'] },
  ),
];
