// The protocol fuzzer. It sends random sequences of protocol messages to a plain PostgreSQL server and, cut into random
// chunks, through the router of a real cluster. It compares the answers message by message.
//
//     npm run check -- protocol [--sequences 10000] [--seed N] [--failures 5] [--timeout-ms 10000]
//     npm run check -- protocol --sequence "P '' select 1 | H | wait | Q begin" [--seed N]
//
// - Without `--seed`, the first seed is random.
// - `--failures N` stops after N failures, which are then shrunk and printed. So does Ctrl-C.
// - `--timeout-ms` is the time after which an answer counts as missing.
// - `--delay-ms 1-5` delays each direction between routers and servers by a random time in that range.
// - `--data DIR --keep` leaves the servers running for the next run.

import { randomInt } from 'node:crypto';
import { parseArgs } from 'node:util';
import { delayRouters } from '../../network/delay.ts';
import { TwinServers } from '../servers.ts';
import { formatFailure, ProtocolFuzzer, parseSequence } from './fuzzer.ts';

const { values } = parseArgs({
  options: {
    sequences: { type: 'string', default: '10000' },
    sequence: { type: 'string' },
    seed: { type: 'string', default: String(randomInt(1, 1e9)) },
    failures: { type: 'string', default: '5' },
    'timeout-ms': { type: 'string', default: '10000' },
    data: { type: 'string', default: '/tmp/understudy-twin' },
    keep: { type: 'boolean', default: false },
    'delay-ms': { type: 'string' },
  },
});

const [sequences, seed, maxFailures, timeoutMs] = (['sequences', 'seed', 'failures', 'timeout-ms'] as const).map(
  name => {
    if (!/^[1-9]\d*$/.test(values[name])) throw new Error(`--${name} must be a positive integer`);
    return Number(values[name]);
  },
) as [number, number, number, number];

const interruption = new AbortController();
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => interruption.abort());

if (values['delay-ms'] !== undefined) delayRouters(values['delay-ms']);
const servers = await TwinServers.start(values.data);
try {
  const fuzzer = await ProtocolFuzzer.start(servers.plain, servers.router, timeoutMs);
  const startedMs = performance.now();
  const failures =
    values.sequence === undefined
      ? await fuzzer.runSeeds(seed, sequences, maxFailures, interruption.signal)
      : [await fuzzer.compare(parseSequence(values.sequence), seed)].filter(failure => failure !== null);
  const seconds = Math.round((performance.now() - startedMs) / 1000);
  process.stdout.write(`${fuzzer.compared} sequences in ${seconds} s, ${failures.length} failures\n`);
  for (const [what, times] of fuzzer.known) process.stdout.write(`${times} compared only up to: ${what}\n`);
  for (const failure of await fuzzer.shrinkAll(failures)) process.stdout.write(formatFailure(failure));
  const delay = values['delay-ms'] === undefined ? '' : ` --delay-ms ${values['delay-ms']}`;
  if (values.sequence === undefined)
    for (const failure of failures)
      process.stdout.write(`To repeat: npm run check -- protocol --sequences 1 --seed ${failure.seed}${delay}\n`);
  fuzzer.stop();
  process.exitCode = failures.length === 0 ? 0 : 1;
} finally {
  await (values.keep ? servers.detach() : servers.stop());
}
