import { afterAll, beforeAll, expect, it } from 'vitest';
import { findCodeBlock } from '../machines/doc-commands.ts';
import { createDocRunner, describeOnMachines, RELAXED_FAILOVER_YAML } from '../machines/doc-runner.ts';
import { DirectWriter } from '../support/direct-writer.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';

// A cluster in two zones behind one floating address, set up as in three-machines.md and topologies.md, loses the
// larger zone. Each test continues with the state that the previous test left.
describeOnMachines('a cluster in two zones', [], () => {
  const reader = createDocRunner();
  const { network, machines, inSection, type, typeOn, operate, follow, whenStatus, whenHealthy, queryOn } = reader;
  const FLOATING = 100;
  let writer: DirectWriter;

  async function expectNothingLost(): Promise<void> {
    await writer.waitForWrites(20);
    expect(await writer.findLostRows(5432)).toEqual([]);
  }

  /** Waits until exactly one of these machines has the floating address. */
  function waitForAddressHolder(numbers: readonly number[]): Promise<number> {
    return until(`the address on one of ${numbers.join(', ')}`, async () => {
      const shown = await Promise.all(numbers.map(n => typeOn(n, 'ip -brief address')));
      const holders = numbers.filter((_, i) => shown[i]!.includes(`${network.address(FLOATING)}/`));
      return holders.length === 1 ? holders[0]! : null;
    });
  }

  async function makePrimary(id: string, cohort: string): Promise<void> {
    if ((await whenHealthy(3)).primary !== id) await operate(3, `switchover --yes --to ${id}`);
    await whenStatus(
      3,
      `${id} waiting for ${cohort}`,
      s => s.verdict === 'healthy' && s.primary === id && s.durability.cohort.toSorted().join() === cohort,
    );
  }

  beforeAll(async () => {
    await reader.begin([1, 2, 3]);
    await follow('1. Install', [...machines.values()]);
    const [write, copy] = inSection('2. Write the files');
    expectSuccess(await type(write!.commands));
    const east = findCodeBlock('topologies.md', 'zone: east');
    for (const n of [1, 2, 3])
      reader.edit(n, `${n === 3 ? east.replace('east', 'west') : east}${RELAXED_FAILOVER_YAML}`);
    expectSuccess(await type(copy!.commands));
    await follow('3. Start', [...machines.values()]);
    await whenHealthy(3);
    // The first machine to run keepalived gets the address.
    for (const n of [3, 1, 2]) {
      await follow('One address for all proxies', [machines.get(network.address(n))!]);
      await queryOn(FLOATING, 'select 1');
    }
    const login = {
      host: network.address(FLOATING),
      user: 'postgres',
      password: (await reader.secrets()).superuser,
      database: 'postgres',
    };
    writer = new DirectWriter({ ...login, connectionTimeoutMillis: 2000, query_timeout: 5000 }, [5432]);
    await writer.start();
  });
  afterAll(async () => {
    await writer?.stop();
    await network.remove();
  });

  it('commits wait for the other zone, whichever member is the primary', async () => {
    await makePrimary('n3', 'n1,n2');
    await makePrimary('n2', 'n3');
    await makePrimary('n1', 'n3');
    expect(await operate(3, 'status')).toMatch(/n3.*west/);
    await expectNothingLost();
  });

  it('the floating address moves away from a hung proxy', async () => {
    await typeOn(3, 'systemctl kill --signal STOP understudy-proxy');
    await waitForAddressHolder([1, 2]);
    await expectNothingLost();
    await typeOn(3, 'systemctl kill --signal CONT understudy-proxy');
  });

  const [stop, files, recover, accept, newFiles, join] = inSection('When most machines are gone for good').map(
    ({ commands }) => commands,
  );

  it('the zone with the primary, the address and the etcd majority is lost: the last machine continues with every write', async () => {
    await makePrimary('n1', 'n3');
    for (const n of [1, 2]) network.unplug(network.address(n));
    for (const n of [1, 2]) reader.destroy(n);
    await waitForAddressHolder([3]);
    await typeOn(3, stop!);
    expectSuccess(await type(files!));
    await typeOn(3, recover!);
    await whenStatus(3, 'the call for a decision', status => JSON.stringify(status).includes('--accept-data-loss'));
    expectSuccess(await type(accept!));
    await expectNothingLost();
  });

  it('two new machines bring the cluster and etcd back to full size', async () => {
    await follow('1. Install', await Promise.all([4, 5].map(reader.boot)));
    expectSuccess(await type(newFiles!));
    for (const n of [4, 5])
      await typeOn(n, `echo 'zone: east\n${RELAXED_FAILOVER_YAML}' >>/etc/understudy/member.yaml\n${join}`);
    const { members } = await whenHealthy(5);
    expect(members.map(({ host }) => host).toSorted()).toEqual([3, 4, 5].map(n => network.address(n)));
    expect(JSON.parse(await typeOn(3, 'understudy machine status --json'))).toHaveLength(3);
    await expectNothingLost();
  });

  it('a replica becomes a cascading replica, then a delayed one', async () => {
    await makePrimary('n3', 'n1,n2');
    for (const [words, shown] of [
      ['follows:', /"from":"n2"/],
      ['applyDelayMs:', /"applyDelayMs":3600000/],
    ] as const) {
      await typeOn(
        4,
        `echo '${findCodeBlock('topologies.md', words)}' >>/etc/understudy/member.yaml\nsystemctl restart understudy-member`,
      );
      await whenStatus(
        3,
        `n1 with ${words}, outside of the cohort`,
        ({ verdict, members, durability }) =>
          verdict === 'healthy' &&
          shown.test(JSON.stringify(members.find(({ id }) => id === 'n1'))) &&
          durability.cohort.join() === 'n2',
      );
    }
    await expectNothingLost();
  });
});
