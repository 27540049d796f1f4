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

/** Cuts off the primary's machine, and returns whether it was replaced and how long a write took meanwhile. */
async function interrupt(machines: Machines, client: pg.Client, durationMs: number) {
  const whenSettled = () =>
    machines.whenStatus('a settled cluster', s => s.verdict === 'healthy' && s.durability.cohort.length === 2);
  const before = await whenSettled();
  const address = machines.addressOf(primaryOf(before).id);
  await client.query('INSERT INTO writes DEFAULT VALUES');
  machines.network.cut(address, 'all');
  const startedAtMs = performance.now();
  const healed = sleep(durationMs).then(() => machines.network.heal(address));
  await client.query('INSERT INTO writes DEFAULT VALUES');
  const pauseMs = performance.now() - startedAtMs;
  await healed;
  return { pauseMs, hasFailedOver: (await whenSettled()).term > before.term };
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
