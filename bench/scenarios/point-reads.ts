// Point read scenarios for each protocol mode and number of clients.

import type { Scenario } from '../lib/scenario.ts';
import type { QueryMode } from '../peers/peer.ts';
import { measurePgbench } from './pgbench-scenario.ts';

const MODES: readonly QueryMode[] = ['extended', 'simple', 'prepared'];
const CLIENTS = [1, 8, 32, 128, 512];

/** Single-row reads by key (`pgbench -S`). */
export const POINT_READ_SCENARIOS: readonly Scenario[] = MODES.flatMap(mode =>
  CLIENTS.map(clients => pointReads(mode, clients)),
);

function pointReads(mode: QueryMode, clients: number): Scenario {
  return {
    id: `points-${mode}-${clients}`,
    title: `point reads, ${mode}, ${clients} ${clients === 1 ? 'client' : 'clients'}`,
    unit: 'tps',
    better: 'more',
    clients,
    measure: (peer, environment) => measurePgbench({ mode, clients, work: 'read', args: ['-S'] }, peer, environment),
  };
}
