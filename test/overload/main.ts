// Kills the primary again and again on an overloaded machine. Fails unless each kill causes exactly one promotion, and
// Understudy kills, restarts or copies no other server.
//
//     npm run check -- overload [--kills 20] [--busy 30] [--against CHECKOUT]

import { mkdirSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { parseArgs } from 'node:util';
import { checkHistory, longestGapMs } from '../chaos/checker.ts';
import { findNeedlessCopies, findOverreactions } from '../chaos/harm-checker.ts';
import { elections, fetchAllEvents, readFinalLists, waitForWrites } from '../chaos/run.ts';
import { withBusyProcesses } from '../chaos/starve.ts';
import { Workload } from '../chaos/workload.ts';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { expectSuccess } from '../support/program.ts';
import { isSettled } from '../support/settled.ts';

const RECOVERY_TIMEOUT_MS = 300_000;
const EVENTS_FILE = 'test-results/overload-events.jsonl';

const { values } = parseArgs({
  options: {
    kills: { type: 'string', default: '20' },
    busy: { type: 'string', default: '30' },
    /** Runs the cluster of another built checkout. */
    against: { type: 'string' },
  },
});
if (!/^[1-9]\d*$/.test(values.kills) || !/^\d+$/.test(values.busy))
  throw new Error('--kills and --busy need whole numbers, and at least one kill');

const cluster = await TestCluster.prepare();
if (values.against) cluster.bin = join(resolve(values.against), 'packages/server/bin/understudy.mjs');
const print = (line: string): unknown => process.stdout.write(`${line}\n`);

function fail(problems: readonly string[]): void {
  for (const problem of problems) {
    print(`  PROBLEM: ${problem}`);
    process.exitCode = 1;
  }
}

async function killRepeatedly(workload: Workload): Promise<void> {
  let lastEventId = (await fetchAllEvents(cluster)).at(-1)!.id;
  await waitForWrites(workload);
  let before = await cluster.waitForStatus('a settled cluster', isSettled, RECOVERY_TIMEOUT_MS);
  for (let kill = 1; kill <= Number(values.kills); kill++) {
    const { id, postmasterPid } = primaryOf(before);
    const atMs = performance.now();
    process.kill(postmasterPid!, 'SIGKILL');
    await cluster.waitForStatus(
      'the recovery',
      status => isSettled(status) && primaryOf(status).postmasterPid !== postmasterPid,
      RECOVERY_TIMEOUT_MS,
    );
    await waitForWrites(workload);
    const after = await cluster.waitForStatus('a settled cluster', isSettled, RECOVERY_TIMEOUT_MS);
    const events = (await fetchAllEvents(cluster)).filter(event => event.id > lastEventId);
    const outageMs = Math.round(longestGapMs(workload.appends, atMs, performance.now()));
    print(`kill ${kill}: ${id} to ${after.primary}, term ${after.term}, ${outageMs} ms without a write`);
    // The PIDs also show a restart that no event reports.
    const pids = new Set(after.members.map(member => member.postmasterPid));
    const restarted = before.members.filter(member => member.id !== id && !pids.has(member.postmasterPid));
    fail(restarted.map(member => `${member.id} was restarted`));
    fail([...findOverreactions(events, id), ...findNeedlessCopies(events, null)]);
    [before, lastEventId] = [after, events.at(-1)!.id];
  }
}

try {
  expectSuccess(await cluster.up('--replicas', '2'));
  const workload = new Workload(cluster.url, () => Promise.resolve(cluster.url));
  await workload.prepare();
  workload.start({ writers: 2, readers: 1, direct: 0 });
  await withBusyProcesses(Number(values.busy), cluster.parent, () => killRepeatedly(workload)).catch((error: Error) =>
    fail([error.message]),
  );
  await workload.stop();
  const events = await fetchAllEvents(cluster);
  mkdirSync('test-results', { recursive: true });
  writeFileSync(EVENTS_FILE, events.map(event => `${JSON.stringify(event)}\n`).join(''));
  const { appends, reads, unexpectedErrors } = workload;
  const final = await readFinalLists(cluster.url);
  for (const [name, found] of Object.entries(checkHistory({ appends, reads, final, elections: elections(events) })))
    if (found.length > 0) fail([`${name}: ${found.join(', ')}`]);
  fail([...new Set(unexpectedErrors)]);
  print(`${process.exitCode ? 'NOT CLEAN' : 'clean'}; see ${EVENTS_FILE}`);
} finally {
  await cluster.destroy();
}
