import { describe, afterAll, beforeAll, expect, it } from 'vitest';
import { blockWith } from '../machines/page.ts';
import { isPossible, newReader, PATIENT } from '../machines/reader.ts';
import { DirectWriter } from '../support/direct-writer.ts';
import { expectDone } from '../support/program.ts';
import { until } from '../support/wait.ts';

// A cluster in two zones behind one floating address, set up as in three-machines.md and topologies.md, loses the larger zone. Each test continues with the state that the previous test left.
describe.runIf(isPossible)('a cluster in two zones', () => {
const reader = newReader();
const { network, machines, inSection, type, typeOn, operate, follow, whenStatus, whenHealthy, answerOf } = reader;
const FLOATING = 100;
let writer: DirectWriter;

async function expectNothingLost(): Promise<void> {
  await writer.writes(20);
  expect(await writer.lostAt(5432)).toEqual([]);
}

/** Waits until exactly one of these machines has the floating address. */
function holderAmong(numbers: readonly number[]): Promise<number> {
  return until(`the address on one of ${numbers.join(', ')}`, async () => {
    const shown = await Promise.all(numbers.map(n => typeOn(n, 'ip -brief address')));
    const holders = numbers.filter((_, i) => shown[i]!.includes(`${network.address(FLOATING)}/`));
    return holders.length === 1 ? holders[0]! : null;
  });
}

async function leadBy(id: string, cohort: string): Promise<void> {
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
  expectDone(await type(write!.commands));
  const east = blockWith('topologies.md', 'zone: east');
  for (const n of [1, 2, 3]) reader.edit(n, `${n === 3 ? east.replace('east', 'west') : east}${PATIENT}`);
  expectDone(await type(copy!.commands));
  await follow('3. Start', [...machines.values()]);
  await whenHealthy(3);
  // The first machine to run keepalived gets the address.
  for (const n of [3, 1, 2]) {
    await follow('One address for all proxies', [machines.get(network.address(n))!]);
    await answerOf(FLOATING, 'select 1');
  }
  const login = { host: network.address(FLOATING), user: 'postgres', password: reader.secrets().superuser, database: 'postgres' };
  writer = new DirectWriter({ ...login, connectionTimeoutMillis: 2000, query_timeout: 5000 }, [5432]);
  await writer.start();
});
afterAll(async () => {
  await writer?.stop();
  await network.remove();
});

it('commits wait for the other zone, whichever member is the primary', async () => {
  await leadBy('n3', 'n1,n2');
  await leadBy('n2', 'n3');
  await leadBy('n1', 'n3');
  expect(await operate(3, 'status')).toMatch(/n3.*west/);
  await expectNothingLost();
});

it('the floating address moves away from a hung proxy', async () => {
  await typeOn(3, 'systemctl kill --signal STOP understudy-proxy');
  await holderAmong([1, 2]);
  await expectNothingLost();
  await typeOn(3, 'systemctl kill --signal CONT understudy-proxy');
});

const [stop, files, recover, accept, newFiles, join] = inSection('When most machines are gone for good').map(({ commands }) => commands);

it('the zone with the primary, the address and the etcd majority is lost: the last machine continues with every write', async () => {
  await leadBy('n1', 'n3');
  for (const n of [1, 2]) network.unplug(network.address(n));
  for (const n of [1, 2]) reader.destroy(n);
  await holderAmong([3]);
  await typeOn(3, stop!);
  expectDone(await type(files!));
  await typeOn(3, recover!);
  await whenStatus(3, 'the call for a decision', status => JSON.stringify(status).includes('--accept-data-loss'));
  expectDone(await type(accept!));
  await expectNothingLost();
});

it('two new machines bring the cluster and etcd back to full size', async () => {
  await follow('1. Install', await Promise.all([4, 5].map(reader.boot)));
  expectDone(await type(newFiles!));
  for (const n of [4, 5]) await typeOn(n, `echo 'zone: east\n${PATIENT}' >>/etc/understudy/member.yaml\n${join}`);
  const { members } = await whenHealthy(5);
  expect(members.map(({ host }) => host).toSorted()).toEqual([3, 4, 5].map(n => network.address(n)));
  expect(JSON.parse(await typeOn(3, 'understudy machine status --json'))).toHaveLength(3);
  await expectNothingLost();
});

it('a replica becomes a cascading replica, then a delayed one', async () => {
  await leadBy('n3', 'n1,n2');
  for (const [words, shown] of [
    ['follows:', /"from":"n2"/],
    ['applyDelayMs:', /"applyDelayMs":3600000/],
  ] as const) {
    await typeOn(4, `echo '${blockWith('topologies.md', words)}' >>/etc/understudy/member.yaml\nsystemctl restart understudy-member`);
    await whenStatus(
      3,
      `n1 with ${words}, outside of the cohort`,
      ({ verdict, members, durability }) =>
        verdict === 'healthy' && shown.test(JSON.stringify(members.find(({ id }) => id === 'n1'))) && durability.cohort.join() === 'n2',
    );
  }
  await expectNothingLost();
});
});
