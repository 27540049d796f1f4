// Checks the consistency levels on a real cluster under lag, recovery conflicts and failovers.
//
//     npm run check -- consistency [--minutes 10] [--seed 1] [--replicas 3]
//
// `--delay-ms 1-5` delays each direction between routers and servers by a random time in that range.
// `--proxies 2` runs that many proxies of two workers each behind HAProxy.

import { parseArgs } from 'node:util';
import { delayRouters } from '../network/delay.ts';
import { CHECKED_LEVELS } from './checker.ts';
import { runConsistency } from './run.ts';

const { values } = parseArgs({
  options: {
    minutes: { type: 'string', default: '10' },
    seed: { type: 'string', default: '1' },
    replicas: { type: 'string', default: '3' },
    proxies: { type: 'string', default: '1' },
    'delay-ms': { type: 'string' },
  },
});

if (values['delay-ms'] !== undefined) delayRouters(values['delay-ms']);
const report = await runConsistency({
  seed: Number(values.seed),
  durationMs: Number(values.minutes) * 60_000,
  replicas: Number(values.replicas),
  proxies: Number(values.proxies),
  onLine: line => process.stderr.write(`${line}\n`),
});
process.stdout.write(`${JSON.stringify(report, null, 2)}\n`);
process.stderr.write('\nlevel         reads     stale  stale (own)  non-monotonic  over the bound  lost  foreign\n');
for (const level of CHECKED_LEVELS) {
  const { reads, stale, staleOwn, nonMonotonic, overBound, lost, foreign } = report.levels[level];
  if (reads === 0) continue;
  const cells = [
    String(reads).padStart(7),
    String(stale).padStart(9),
    String(staleOwn).padStart(12),
    String(nonMonotonic).padStart(14),
  ];
  const bound = String(overBound).padStart(15);
  process.stderr.write(
    `${level.padEnd(12)}${cells.join(' ')} ${bound} ${String(lost).padStart(5)} ${String(foreign).padStart(8)}\n`,
  );
}
process.stderr.write(report.clean ? '\nevery promise was kept\n' : '\nPROMISES WERE BROKEN\n');
process.exitCode = report.clean ? 0 : 1;
