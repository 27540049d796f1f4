import { afterAll, expect, it } from 'vitest';
import { findCodeBlock } from '../machines/doc-commands.ts';
import { createDocRunner, describeOnMachines } from '../machines/doc-runner.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';

const WAIT_MS = 90_000;

/** The old server runs on the third machine, which never joins. */
describeOnMachines('giving up an import onto several machines', [], () => {
  const { network, machines, begin, inSection, type, typeOn } = createDocRunner();
  const guide = (words: string): string => findCodeBlock('existing-servers.md', words);
  const onFirst = (command: string) => machines.get(network.address(1))!.run(command, WAIT_MS);
  const readJournal = async () => (await onFirst('journalctl -n 20 -o cat -u understudy-member')).stdout;
  const whenFollowing = (): Promise<unknown> => {
    let journal = '';
    const isFollowing = async (): Promise<boolean> => {
      journal = await readJournal();
      const { stdout } = await onFirst(`${guide('status --data').trim()} --json`);
      return typeof JSON.parse(stdout || '{}').import?.lagBytes === 'number';
    };
    return until('the copy follows', isFollowing, WAIT_MS, () => journal);
  };
  const countSlots = () => typeOn(3, `runuser -u postgres -- psql -Atc 'select count(*) from pg_replication_slots'`);
  afterAll(() => network.remove());

  it('G18: the advice of a later start works', { timeout: 400_000 }, async () => {
    await begin([1, 2, 3]);
    for (const n of [1, 2, 3]) await typeOn(n, 'systemctl disable --now etcd postgresql');
    await typeOn(
      3,
      `cd /var/lib/postgresql
      runuser -u postgres -- /usr/lib/postgresql/15/bin/initdb --no-sync -A trust old
      printf 'host all all all trust\\nhost replication all all trust\\n' >> old/pg_hba.conf
      echo "listen_addresses = '*'" >> old/postgresql.conf
      systemd-run --uid postgres /usr/lib/postgresql/15/bin/postgres -D $PWD/old -k /var/run/postgresql`,
    );
    await until('the old server', () => countSlots().catch(() => false));
    expectSuccess(await type(guide('understudy init').replace('…', 'secret').replace('10.0.0.5', '10.0.0.3')));
    expectSuccess(await type(inSection('2. Write the files')[1]!.commands));
    await Promise.all([1, 2].map(n => typeOn(n, 'understudy machine join')));
    await whenFollowing();

    await typeOn(1, guide('understudy destroy --yes --data /var/lib'));
    expect(await countSlots()).toBe('0\n');
    await typeOn(1, 'systemctl start understudy-member');
    const advice = await until('the advice', async () => /as root, run `([^`]+)`/.exec(await readJournal())?.[1]);
    await typeOn(1, advice);
    await whenFollowing();
    await typeOn(1, 'systemctl is-enabled understudy-member');
  });
});
