// A scenario that opens a new connection, with SCRAM authentication, for every statement.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Scenario } from '../lib/scenario.ts';
import { measurePgbench } from './pgbench-scenario.ts';

const CLIENTS = 16;

export const LOGIN_STORM_SCENARIOS: readonly Scenario[] = [
  {
    id: 'storm',
    title: `connections with SCRAM and one statement each, ${CLIENTS} at a time`,
    unit: 'logins/s',
    better: 'more',
    clients: CLIENTS,
    measure: (peer, environment) => {
      const script = join(environment.setting.directory, 'one.sql');
      writeFileSync(script, 'SELECT 1;\n');
      return measurePgbench(
        { mode: 'simple', clients: CLIENTS, work: 'read', args: ['-C', '-f', script] },
        peer,
        environment,
      );
    },
  },
];
