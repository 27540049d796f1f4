// The tour's chapter that shows how asynchronous replication loses acknowledged writes in a failover.

import { Ledger, type LedgerResult, whileWriting } from './ledger.ts';
import { memberUrl, withClient } from './connections.ts';
import { primaryOf, requireReplicas, type Stage, until } from './stage.ts';

const LIMIT_MS = 120_000;
/** The number of acknowledged writes to wait for in each phase: before the WAL stops, after it stops, and on the new primary. */
const WRITES = 20;

/** Kills the primary while two clients write, one with synchronous commits and one without. Just before, the primary stops sending WAL, as if its machine had lost the network a moment before dying. */
export async function asyncLoss({ facade, found }: Stage): Promise<void> {
  const before = facade.status();
  requireReplicas(before, 1);
  const primary = primaryOf(before);
  const patient = new Ledger(facade.url('router'));
  const hasty = new Ledger(facade.url('router'), 'async');
  const written = (ledger: Ledger): Promise<true> => {
    const reached = ledger.acknowledged + WRITES;
    return until('more writes', LIMIT_MS, () => (ledger.acknowledged >= reached ? true : null));
  };
  await whileWriting([patient, hasty], async () => {
    await Promise.all([written(patient), written(hasty)]);
    await killCutOff(memberUrl(facade, primary.id), primary.postmasterPid, () => written(hasty));
    found('killed', `${primary.id}, the primary, just after its replicas had stopped hearing from it`);
    const next = await until('an open primary of a new term', LIMIT_MS, () => {
      const status = facade.status();
      return status.term > before.term && status.verdict !== 'no-primary' ? status : null;
    });
    found('led by', `${next.primary} in term ${next.term}`);
    await Promise.all([written(patient), written(hasty)]);
    found('commits wait for a replica (the default)', inWords(await patient.finish()));
    found('commits do not wait (async)', inWords(await hasty.finish()));
  });
}

/** Suspends the walsenders, runs `action`, and then kills the server along with them. If `action` fails, the walsenders are resumed. */
async function killCutOff(url: string, postmasterPid: number | null, use: () => Promise<unknown>): Promise<void> {
  const senders = await withClient(url, async client => {
    const { rows } = await client.query<{ pid: number }>("select pid from pg_stat_activity where backend_type = 'walsender'");
    return rows.map(row => row.pid);
  });
  const signal = (pid: number, name: NodeJS.Signals): void => {
    try {
      process.kill(pid, name);
    } catch (error) {
      // ESRCH: the process has already exited.
      if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error;
    }
  };
  for (const pid of senders) signal(pid, 'SIGSTOP');
  try {
    await use();
    // Kill the postmaster first, because it would restart the server if one of its children were killed.
    for (const pid of [...(postmasterPid === null ? [] : [postmasterPid]), ...senders]) signal(pid, 'SIGKILL');
  } finally {
    for (const pid of senders) signal(pid, 'SIGCONT');
  }
}

function inWords({ acknowledged, lost }: LedgerResult): string {
  return `${acknowledged} writes acknowledged, ${lost} of them lost`;
}
