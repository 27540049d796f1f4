// Loses each of three machines in turn, with its member, its proxy and its etcd node, beside readers at the other two.

import { setTimeout as sleep } from 'node:timers/promises';
import { Machines } from '../../test/machines/machines.ts';
import { primaryOf } from '../../test/support/cluster.ts';
import { until } from '../../test/support/wait.ts';
import { measurePauses, type OutageMeasurement, type OutageResult } from './measure.ts';

export const LOST_MACHINE_CASE = 'machine-lost';

const TARGET_SHARE = 0.1;
/** Long enough for a failover, or for the primary to stop waiting for a replica. */
const LOST_MS = 12_000;

/** The primary's machine comes first, because each target is a share of the writer's pause after that loss. */
export async function* measureLostMachines(rowSizes: readonly boolean[]): AsyncGenerator<OutageResult> {
  const machines = await Machines.startAsInGuide();
  try {
    for (const hasLargeRows of rowSizes) {
      let referenceMs: number | undefined;
      // A replica's machine is lost before the next primary's, so that both roles are measured.
      for (const remaining = new Set(machines.members); remaining.size > 0;) {
        const primary = machines.addressOf(primaryOf(await machines.whenSettled()).id);
        const address =
          referenceMs === undefined ? primary : ([...remaining].find(each => each !== primary) ?? primary);
        remaining.delete(address);
        const loss = await measureLoss(machines, address, primary, hasLargeRows);
        referenceMs ??= loss.writer.pauseMs;
        const roles = `${address === primary ? 'the primary' : 'a replica'}${loss.electionMs ? " and etcd's leader" : ''}`;
        const description = `machine ${machines.members.indexOf(address) + 1} is lost, with ${roles}`;
        yield { ...loss, description, hasLargeRows, referenceMs, targetShare: TARGET_SHARE };
      }
    }
  } finally {
    await machines.stop();
  }
}

/** The machine returns only after the measurement, because its start would take the cores of the others. */
async function measureLoss(
  machines: Machines,
  address: string,
  primary: string,
  hasLargeRows: boolean,
): Promise<OutageMeasurement & { readonly electionMs: number }> {
  const others = machines.members.filter(each => each !== address);
  const targets = {
    routerUrls: others.map(each => machines.url(machines.proxies.indexOf(each))),
    primary: machines.directLogin(primary),
    replica: machines.directLogin(others.find(each => each !== primary)!),
  };
  let electionMs = 0;
  const measurement = await measurePauses(targets, hasLargeRows, async () => {
    const hasLeader = (await machines.etcdLeader()) === address;
    machines.lose(address);
    const [lostAtMs, end] = [performance.now(), sleep(LOST_MS)];
    if (hasLeader) {
      await until("etcd's next leader", () => machines.etcdLeader(others).catch(() => null));
      electionMs = performance.now() - lostAtMs;
    }
    await end;
  });
  machines.revive(address);
  return { ...measurement, electionMs };
}
