// Measures which interruptions of the primary's network cause a failover, for each failover profile. It must run as
// root, because each machine is a network namespace.
//
//     npm run bench -- interruptions [--rounds 3] [--seconds 0.3,1,3,8] [--profiles fast,tolerant]

import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import pg from 'pg';
import { Machines } from '../../test/machines/machines.ts';
import { primaryOf } from '../../test/support/cluster.ts';

const { values } = parseArgs({
  options: {
    rounds: { type: 'string', default: '3' },
    seconds: { type: 'string', default: '0.3,1,3,8' },
    profiles: { type: 'string', default: 'fast,tolerant' },
  },
});

/** An election that began at the end of an interruption has finished after this time. */
const SETTLE_MS = 2000;

/** Returns the address of the server that took the write. */
async function write(client: pg.Client): Promise<string> {
  const { rows } = await client.query(
    'INSERT INTO writes DEFAULT VALUES RETURNING host(inet_server_addr()) AS address',
  );
  return rows[0].address;
}

/** Cuts off the primary's machine, and returns whether it was replaced and how long a write took meanwhile. */
async function interrupt(machines: Machines, client: pg.Client, durationMs: number) {
  const address = await write(client);
  await machines.whenStatus(
    'a settled cluster',
    status =>
      status.verdict === 'healthy' &&
      status.durability.cohort.length === 2 &&
      machines.addressOf(primaryOf(status).id) === address,
  );
  machines.network.cut(address, 'all');
  const startedAtMs = performance.now();
  const healed = sleep(durationMs).then(() => machines.network.heal(address));
  // A write that was sent into the interruption may have an unknown outcome after a failover.
  await write(client).catch((error: pg.DatabaseError) =>
    error.code === '08007' ? client.query('rollback').then(() => write(client)) : Promise.reject(error),
  );
  const pauseMs = performance.now() - startedAtMs;
  await healed;
  await sleep(SETTLE_MS);
  return { pauseMs, hasFailedOver: (await write(client)) !== address };
}

console.log('| profile | interruption | failovers | a write waited (median) |\n| --- | ---: | ---: | ---: |');
for (const profile of values.profiles.split(',')) {
  // Repeated failovers would otherwise be held back.
  const machines = await Machines.start({
    UNDERSTUDY_FAILOVER_PROFILE: profile,
    UNDERSTUDY_FAILOVER_FLAP_BLOCK_MS: '1',
  });
  try {
    const client = new pg.Client(machines.url());
    await client.connect();
    await client.query('CREATE TABLE writes (i int)');
    for (const seconds of values.seconds.split(',').map(Number)) {
      const outcomes = [];
      for (let round = 0; round < Number(values.rounds); round++)
        outcomes.push(await interrupt(machines, client, seconds * 1000));
      const pauses = outcomes.map(({ pauseMs }) => pauseMs).sort((a, b) => a - b);
      const failovers = outcomes.filter(({ hasFailedOver }) => hasFailedOver).length;
      console.log(
        `| ${profile} | ${seconds} s | ${failovers} of ${outcomes.length} | ${(pauses[pauses.length >> 1]! / 1000).toFixed(1)} s |`,
      );
    }
    await client.end();
  } finally {
    await machines.stop();
  }
}
process.exit(0);
