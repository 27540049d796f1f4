import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { primaryOf } from '../support/cluster.ts';
import { has } from '../support/requirements.ts';
import { until } from '../support/wait.ts';
import { isExpected } from './faults.ts';
import { Machines } from './machines.ts';
import { MachinesRun } from './run.ts';

/** The faults of the short run, in order. `npm run check -- machines` runs the rest. */
const SHORT_RUN_FAULTS = [
  'primary-cut-from-etcd',
  'etcd-majority-lost',
  'primary-cut-from-replicas',
  'primary-cut-off',
] as const;

/** Test machines are sometimes slow, and these tests are not about detection speed. */
const RELAXED_TIMEOUTS = {
  UNDERSTUDY_FAILOVER_LEASE_MS: '4000',
  UNDERSTUDY_FAILOVER_HANG_TIMEOUT_MS: '6000',
  UNDERSTUDY_FAILOVER_ELECTION_TIMEOUT_MS: '12000',
};

// All tests share one cluster and run in order, because setup takes most of the time. Only root can create namespaces,
// and CI runs as root.
describe.runIf(has('root', 'etcd', 'nft', 'ip', 'psql', 'cc', 'as', 'ld', 'postgresql-15'))(
  'three etcd nodes, three members and two proxies, each on its own machine',
  () => {
    let machines: Machines;
    beforeAll(async () => {
      machines = await Machines.start(RELAXED_TIMEOUTS);
    }, 400_000);
    afterAll(() => machines?.stop());

    it('every member reports the same status, and any member accepts an operation', async () => {
      const status = await machines.whenHealthy();
      const [from, to] = [primaryOf(status).id, status.members.find(m => m.role === 'replica')!.id];
      const queried = ['n1', 'n2', 'n3'].findIndex(id => id !== from && id !== to);
      const outcome = await machines.command(queried, 'switchover', '--to', to);
      expect(outcome).toMatchObject({ code: 0 });
      for (const member of [0, 1, 2]) {
        const seen = await machines.whenStatus(
          `the switchover at member ${member}`,
          s => s.primary === to && s.verdict === 'healthy',
          60_000,
          [member],
        );
        // Members are listed in the order in which they joined, which varies.
        expect(seen.members.map(({ id }) => id).sort()).toEqual(['n1', 'n2', 'n3']);
      }
      const events = await machines.command(queried, 'events', '--json');
      expect(events.stdout).toContain('switchover-requested');
      expect((await machines.command(queried, 'replica', 'add')).code).toBe(6);
    }, 400_000);

    it("G2, G3, G4: no acknowledged write is lost by a restart of the primary's service, partitions or the loss of the store, and losing the store causes no failover", async () => {
      const run = new MachinesRun(machines, 'brief');
      await run.begin();
      // A service that is stopped first performs a switchover, which clients do not notice.
      expect(await run.restartPrimary()).toEqual({
        exitCode: 0,
        termsPassed: 1,
        triggers: ['switchover'],
        unacknowledged: [],
      });
      for (const fault of SHORT_RUN_FAULTS) await run.inject(fault);
      const report = await run.end();
      expect(report.unexpectedErrors).toEqual([]);
      expect(report.verdict).toEqual({
        lost: [],
        doubled: [],
        resurrected: [],
        stale: [],
        contradicted: [],
        splitTerms: [],
      });
      const unexpected = report.faults.filter(({ fault, termsPassed }) => !isExpected(fault, termsPassed));
      // Include the term history, so that a failure shows its cause.
      expect({ unexpected, terms: unexpected.length > 0 ? report.terms : [] }).toEqual({ unexpected: [], terms: [] });
      expect(report.faults.map(({ fault }) => fault)).toEqual(SHORT_RUN_FAULTS);
    }, 400_000);

    it('a router that is partitioned together with an old primary rejects strong reads until the partition heals', async () => {
      const status = await machines.whenHealthy();
      const old = machines.addressOf(primaryOf(status).id);
      const [, proxy] = machines.proxies as [string, string];
      const others = [...machines.etcd, ...machines.members, machines.proxies[0]!];
      machines.network.cut(
        old,
        others.filter(each => each !== old),
      );
      machines.network.cut(
        proxy,
        others.filter(each => each !== old),
      );
      const canRead = async (options: string): Promise<boolean> =>
        (await machines.psqlOn(proxy, 'select count(*) from lists', options)).code === 0;
      await until('the end of strong reads', async () => ((await canRead('')) ? null : true));
      await machines.whenStatus(
        'another primary',
        s => s.verdict !== 'no-primary' && machines.addressOf(s.primary!) !== old,
      );
      expect(await canRead('')).toBe(false);
      machines.network.heal(old);
      machines.network.heal(proxy);
      await until('strong reads again', async () => await canRead(''));
      await machines.whenHealthy();
    }, 400_000);

    it('a primary that moves to another machine is the primary there, and repeating the move does nothing', async () => {
      const before = await machines.whenHealthy();
      const old = primaryOf(before).id;
      const queried = machines.members.findIndex(address => address !== machines.addressOf(old));
      machines.startSpare();
      const moved = await machines.command(queried, 'machine', 'move', old, 'n4');
      expect(moved, moved.stderr).toMatchObject({ code: 0 });
      expect(await machines.whenEnded(machines.addressOf(old))).toBe(0);
      const after = await machines.whenStatus(
        'n4 as the new primary',
        s => s.verdict === 'healthy' && s.primary === 'n4',
        undefined,
        [queried],
      );
      const stayed = before.members.map(({ id }) => id).filter(id => id !== old);
      expect(after.members.map(({ id }) => id).sort()).toEqual([...stayed, 'n4'].sort());
      expect(await machines.command(queried, 'machine', 'move', old, 'n4')).toMatchObject({ code: 0 });
    }, 400_000);
  },
);
