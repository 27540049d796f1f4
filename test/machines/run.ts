// Injects faults into a multi-machine cluster under the list-append workload, and checks the history.

import pg from 'pg';
import type { ClusterEvent } from '../../packages/core/src/cluster/events.ts';
import type { StatusDocument, TermHistoryResponse } from '../../packages/server/src/api/types.ts';
import { type Append, checkHistory, type History, longestGapMs, type Violations } from '../chaos/checker.ts';
import { Workload } from '../chaos/workload.ts';
import { primaryOf } from '../support/cluster.ts';
import { until } from '../support/wait.ts';
import { FAULTS, type FaultName, type NetworkFault } from './faults.ts';
import type { Machines } from './machines.ts';

export interface MachinesReport {
  readonly faults: readonly { readonly fault: FaultName; readonly termsPassed: number; readonly outageMs: number }[];
  /** The cause of each term, and the wall-clock times of its phases. */
  readonly terms: TermHistoryResponse['terms'];
  readonly acknowledged: number;
  readonly reads: number;
  readonly verdict: Violations;
  readonly unexpectedErrors: readonly string[];
}

/**
 * With `brief`, a fault that should cause a failover ends as soon as the new primary accepts writes. With `whole`,
 * every fault lasts its full duration.
 */
type Pace = 'brief' | 'whole';

/** The result of a planned restart of the primary's service. */
export interface RestartReport {
  readonly exitCode: number | null;
  readonly termsPassed: number;
  readonly triggers: readonly TermHistoryResponse['terms'][number]['trigger'][];
  /** The appends that failed with an error. */
  readonly unacknowledged: History['appends'];
}

/**
 * Injects one fault after another while writers and readers run, and then compares what they observed with the final
 * state.
 */
export class MachinesRun {
  readonly #machines: Machines;
  readonly #pace: Pace;
  readonly #workload: Workload;
  readonly #faults: { fault: FaultName; termsPassed: number; atMs: number; endedAtMs: number }[] = [];

  constructor(machines: Machines, pace: Pace) {
    this.#machines = machines;
    this.#pace = pace;
    this.#workload = new Workload(machines.url(0), () => Promise.resolve(machines.url(1)));
  }

  async begin(): Promise<void> {
    await this.#workload.prepare();
    this.#workload.start({ writers: 3, readers: 2, direct: 0 });
    // An outage is measured between two acknowledgements, so one must precede the first fault.
    await until('the first write', async () => this.#workload.appends.some(isAcknowledged));
  }

  /** Injects a fault into a healthy cluster, and waits until the cluster is healthy again. */
  async inject(fault: FaultName): Promise<void> {
    const machines = this.#machines;
    const before = await machines.whenHealthy(120_000);
    const { begin, end, durationMs, demotes }: NetworkFault = FAULTS[fault];
    const targets = findFaultTargets(machines, before);
    const atMs = performance.now();
    await begin(machines, targets);
    let reached = before.term;
    if (this.#pace === 'brief' && demotes === 'yes') reached = await this.#waitForNewPrimary(before.term);
    else await new Promise(resolve => setTimeout(resolve, durationMs));
    const endedAtMs = performance.now();
    await end(machines, targets);
    // A member that was cut off may not have caught up with the new term yet.
    const after = await machines.whenStatus(
      'a healthy cluster again',
      s => s.verdict === 'healthy' && s.members.length === 3 && s.term >= reached,
      120_000,
    );
    this.#faults.push({ fault, termsPassed: after.term - before.term, atMs, endedAtMs });
  }

  /** Waits until a new primary accepts writes, and returns its term. */
  async #waitForNewPrimary(term: number): Promise<number> {
    const { term: next } = await this.#machines.whenStatus(
      'another primary',
      status => status.term > term && status.primary !== null,
    );
    const count = this.#workload.appends.length;
    await until(`a write in term ${next}`, async () => this.#workload.appends.slice(count).some(isAcknowledged));
    return next;
  }

  /** Stops the primary's service as systemd would, and starts it again once another member is the primary. */
  async restartPrimary(): Promise<RestartReport> {
    const machines = this.#machines;
    const before = await machines.whenHealthy(120_000);
    const old = primaryOf(before).id;
    const seen = this.#workload.appends.length;
    const exitCode = await machines.stopService(machines.addressOf(old));
    await machines.whenStatus('another primary', ({ primary }) => primary !== null && primary !== old);
    machines.startService(machines.addressOf(old));
    const after = await machines.whenHealthy(120_000);
    const terms = (await machines.history()).filter(({ term }) => term > before.term);
    return {
      exitCode,
      termsPassed: after.term - before.term,
      triggers: terms.map(({ trigger }) => trigger),
      unacknowledged: this.#workload.appends.slice(seen).filter(({ outcome }) => outcome !== 'acknowledged'),
    };
  }

  async end(): Promise<MachinesReport> {
    await this.#workload.stop();
    const { appends, reads, unexpectedErrors } = this.#workload;
    const history: History = { appends, reads, final: await this.#finalLists(), elections: await this.#elections() };
    return {
      faults: this.#faults.map(({ fault, termsPassed, atMs, endedAtMs }) => ({
        fault,
        termsPassed,
        outageMs: Math.round(longestGapMs(appends, atMs, endedAtMs)),
      })),
      terms: await this.#machines.history(),
      acknowledged: appends.filter(isAcknowledged).length,
      reads: reads.length,
      verdict: checkHistory(history),
      unexpectedErrors,
    };
  }

  async #finalLists(): Promise<ReadonlyMap<number, readonly string[]>> {
    const client = new pg.Client({ connectionString: this.#machines.url(1) });
    await client.connect();
    const { rows } = await client.query<{ key: number; items: string[] }>(
      '/* understudy:primary */ select key, items from lists',
    );
    await client.end();
    return new Map(rows.map(row => [row.key, row.items]));
  }

  /** Collects the elections from every member's log, each of which also contains the others' events. */
  async #elections(): Promise<History['elections']> {
    const all: { term: number; primary: string }[] = [];
    for (const member of [0, 1, 2]) {
      const events = await this.#machines.events(member);
      for (const event of events.filter((each: ClusterEvent) => each.kind === 'primary-elected'))
        all.push({ term: event.term!, primary: String(event.inputs['primary']) });
    }
    return all;
  }
}

function isAcknowledged({ outcome }: Append): boolean {
  return outcome === 'acknowledged';
}

function findFaultTargets(
  machines: Machines,
  status: StatusDocument,
): Parameters<(typeof FAULTS)['primary-lost']['begin']>[1] {
  const replicas = status.members.filter(({ role }) => role === 'replica').map(({ id }) => machines.addressOf(id));
  return { primary: machines.addressOf(primaryOf(status).id), replicas };
}
