// Takes three machines, each with a member, a proxy and an etcd node, through faults under default settings. The checks
// `consistency` and `chaos` both run this.

import { primaryOf, UNDERSTUDY_BIN } from '../support/cluster.ts';
import { has } from '../support/requirements.ts';
import { Machines } from './machines.ts';
import { WHOLE_MACHINE_FAULTS, type WholeMachineFault } from './whole-machine-faults.ts';
import { WholeMachineWorkload } from './whole-machine-workload.ts';

export interface WholeMachineOptions {
  /** Path of the `understudy` command, if it is not the one of this checkout. */
  readonly bin?: string | undefined;
  readonly onLine?: (line: string) => void;
}

export interface WholeMachineReport {
  readonly faults: readonly WholeMachineFault[];
  readonly writes: number;
  readonly reads: number;
  /** The number of values that were drawn from the sequence. */
  readonly values: number;
  /** One line for each kind of violation in each fault. */
  readonly problems: readonly string[];
}

/** Prints what is missing, as `has` does. */
export function canRunWholeMachines(): boolean {
  return has('root', 'etcd', 'ip', 'nft');
}

/** Injects the faults in turn, each into a healthy cluster. Rejects if the cluster or a client does not recover. */
export async function runWholeMachineFaults(
  plan: Iterable<WholeMachineFault>,
  { bin = UNDERSTUDY_BIN, onLine = () => undefined }: WholeMachineOptions = {},
): Promise<WholeMachineReport> {
  const machines = await Machines.startAsInGuide(bin);
  const workload = new WholeMachineWorkload(machines);
  const faults: WholeMachineFault[] = [];
  const problems: string[] = [];
  const takeProblems = (): string[] =>
    Object.entries<string[]>({ ...workload.takeViolations() }).flatMap(([kind, found]) =>
      found.length === 0 ? [] : `${faults.at(-1)}: ${found.length} ${kind}, such as: ${found[0]}`,
    );
  try {
    await workload.start();
    for (const fault of plan) {
      faults.push(fault);
      const startedAtMs = performance.now();
      await injectAndRecover(machines, workload, fault);
      const found = takeProblems();
      problems.push(...found);
      onLine(
        [`${fault}: healthy again after ${Math.round(performance.now() - startedAtMs)} ms`, ...found].join('\n  '),
      );
    }
    return { faults, ...workload.counts, problems };
  } catch (error) {
    const lines = [`${faults.at(-1)}: ${(error as Error).message}`, ...problems, ...takeProblems(), machines.logs()];
    throw new Error(lines.join('\n'), { cause: error });
  } finally {
    workload.stop();
    await machines.stop();
  }
}

async function injectAndRecover(
  machines: Machines,
  workload: WholeMachineWorkload,
  fault: WholeMachineFault,
): Promise<void> {
  const status = await machines.whenSettled();
  const primary = machines.addressOf(primaryOf(status).id);
  const replicas = machines.members.filter(address => address !== primary);
  await WHOLE_MACHINE_FAULTS[fault]({ machines, workload, term: status.term, primary, replicas });
  for (const address of machines.members) machines.network.heal(address);
  await machines.whenHealthy();
  await workload.recover();
}
