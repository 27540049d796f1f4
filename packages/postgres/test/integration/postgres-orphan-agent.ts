// A minimal stand-in for an agent. It starts the primary described by its JSON argument, prints the postmaster's PID,
// and runs until the test kills it.

import type { ServerSpec } from '../../src/config/spec.ts';
import { PostgresServer } from '../../src/instance/server.ts';

const server = new PostgresServer(JSON.parse(process.argv[2] ?? '') as ServerSpec);
await server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
await server.waitUntilReady(20_000);
process.stdout.write(`${server.pid}\n`);
setInterval(() => undefined, 1000);
