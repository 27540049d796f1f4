// Runs the check of outages: `strong` reads through two proxies on several machines, while the primary is away.

import { Machines } from '../machines/machines.ts';
import { primaryOf } from '../support/cluster.ts';
import { OutageWorkload, type ProxyIndex } from './outage-workload.ts';
import { OUTAGES, type OutageName } from './outages.ts';

const SETTINGS = {
  // The cohort changes sooner than by default.
  UNDERSTUDY_FAILOVER_LEASE_MS: '4000',
  // A read without a floor waits for the end of the fault, however slow the machine is.
  UNDERSTUDY_PROXY_HOLD_TIMEOUT_MS: '120000',
};
/** A fault that needs other settings gets a cluster of its own, so that the rest meet the defaults. */
const OWN_SETTINGS: Partial<Record<OutageName, Readonly<Record<string, string>>>> = {
  // After its freeze, a proxy would distrust its view, and discard the old answers for that reason.
  'cohort-changes-under-frozen-proxies': { UNDERSTUDY_VIEW_TTL_MS: '60000' },
};
const MIN_READ_PERIOD_MS = 1500;
/** Less than the lease, so that no new primary can answer the reads. */
const MAX_READ_PERIOD_MS = 6000;

interface OutageResult {
  readonly outage: OutageName;
  readonly reads: number;
  /** The reads that began and ended while their proxy could not reach a primary. */
  readonly readsWithoutPrimary: number;
  readonly staleReads: number;
}

export interface OutagesReport {
  readonly outages: readonly OutageResult[];
  readonly writes: number;
  /** Stale reads, unexpected errors, and readers that got no answer without the primary. */
  readonly problems: readonly string[];
}

/** Injects the faults in turn, each into a healthy cluster. Needs root, etcd and nftables. */
export async function runOutages(
  names: readonly OutageName[],
  onLine: (line: string) => void = () => undefined,
  bin?: string,
): Promise<OutagesReport> {
  const reports: OutagesReport[] = [];
  for (const settings of new Set(names.map(name => OWN_SETTINGS[name]))) {
    const group = names.filter(name => OWN_SETTINGS[name] === settings);
    reports.push(await runOnOneCluster(group, { ...SETTINGS, ...settings }, onLine, bin));
  }
  return {
    outages: reports.flatMap(({ outages }) => outages),
    writes: reports.reduce((sum, { writes }) => sum + writes, 0),
    problems: reports.flatMap(({ problems }) => problems),
  };
}

async function runOnOneCluster(
  names: readonly OutageName[],
  settings: Readonly<Record<string, string>>,
  onLine: (line: string) => void,
  bin: string | undefined,
): Promise<OutagesReport> {
  const machines = await Machines.start(settings, 'one-clock', bin);
  const workload = new OutageWorkload(machines);
  try {
    await workload.start();
    const outages: OutageResult[] = [];
    const problems: string[] = [];
    for (const name of names) {
      const result = await runOutage(machines, workload, name, problems);
      const { reads, readsWithoutPrimary, staleReads } = result;
      onLine(`${name}: ${reads} reads, ${readsWithoutPrimary} without the primary, ${staleReads} stale`);
      outages.push(result);
    }
    problems.push(...workload.anomalies.broken, ...new Set(workload.unexpectedErrors));
    return { outages, writes: workload.writes, problems };
  } catch (error) {
    const seen = [...workload.anomalies.broken, ...new Set(workload.unexpectedErrors)];
    throw new Error([(error as Error).message, ...seen, machines.logs()].join('\n'), { cause: error });
  } finally {
    workload.stop();
    await machines.stop();
  }
}

async function runOutage(
  machines: Machines,
  workload: OutageWorkload,
  outage: OutageName,
  problems: string[],
): Promise<OutageResult> {
  const status = await machines.whenSettled();
  const primary = machines.addressOf(primaryOf(status).id);
  const replicas = machines.members.filter(address => address !== primary) as [string, string];
  const { readCount, staleReads } = workload;
  let readsWithoutPrimary = 0;
  const expectReads = async (proxies: readonly ProxyIndex[]): Promise<void> => {
    for (const [reader, count] of await workload.countReads(proxies, MIN_READ_PERIOD_MS, MAX_READ_PERIOD_MS)) {
      if (count === 0) problems.push(`${outage}: the ${reader} got no answer without the primary`);
      readsWithoutPrimary += count;
    }
  };
  await OUTAGES[outage]({ machines, workload, status, primary, replicas, expectReads });
  for (const address of [...machines.members, ...machines.proxies]) machines.network.heal(address);
  await workload.waitForProgress();
  await machines.whenHealthy();
  return {
    outage,
    reads: workload.readCount - readCount,
    readsWithoutPrimary,
    staleReads: workload.staleReads - staleReads,
  };
}
