import { afterAll, beforeAll, expect, it } from 'vitest';
import { findCodeBlock } from '../machines/doc-commands.ts';
import { createDocRunner, describeOnMachines } from '../machines/doc-runner.ts';
import { DirectWriter } from '../support/direct-writer.ts';
import { expectSuccess } from '../support/program.ts';
import { until } from '../support/wait.ts';

describeOnMachines('adopting servers on machines', [], () => {
  const { network, begin, type, typeOn, whenHealthy } = createDocRunner();
  const [SERVERS, OTHERS] = [
    [1, 2, 3],
    [4, 5, 6, 7],
  ];
  const docBlock = (words: string): string => findCodeBlock('existing-servers.md', words);
  /** Runs a documented command with the variables from step 4, and confirms any prompt with --yes. */
  const runOperation = (words: string): Promise<string> =>
    typeOn(1, docBlock('UNDERSTUDY_TOKEN') + docBlock(words).replace(/(restart|release) --url/, '$1 --yes --url'));
  const psql = async (n: number, sql: string): Promise<string> =>
    (await typeOn(n, `cd /; runuser -u postgres -- psql -Atc "${sql}"`)).trim();
  let writer: DirectWriter;

  // The starting point of the guide: Debian's default cluster and two replicas of it.
  beforeAll(async () => {
    await begin([...SERVERS, ...OTHERS]);
    for (const n of OTHERS) await typeOn(n, 'systemctl disable --now etcd postgresql');
    for (const n of SERVERS) {
      const copy = `rm -r /var/lib/postgresql/15/main; runuser -u postgres -- pg_basebackup -R -c fast -D /var/lib/postgresql/15/main -d 'host=10.0.0.1 user=app password=app'`;
      await typeOn(
        n,
        `cd /; systemctl disable --now etcd; pg_dropcluster --stop 15 main || true; pg_createcluster -p 5432 -o 'listen_addresses=*' 15 main
      echo 'host all,replication app all scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf
      ${n === 1 ? '' : copy}
      systemctl start postgresql@15-main`,
      );
      if (n === 1) await psql(1, "create role app login replication password 'app'; grant all on schema public to app");
    }
  });
  afterAll(async () => {
    await writer?.stop();
    await network.remove();
  });

  it('three running servers are adopted without a restart', async () => {
    const starts = (): Promise<string[]> => Promise.all(SERVERS.map(n => psql(n, 'select pg_postmaster_start_time()')));
    const before = await starts();
    expectSuccess(await type(docBlock('understudy init')));
    for (const n of [...SERVERS, ...OTHERS])
      expectSuccess(await type(`scp -r understudy-machines/10.0.0.${n}/. root@10.0.0.${n}:/etc/understudy/`));
    for (const n of OTHERS) await typeOn(n, 'understudy machine join');
    for (const n of SERVERS) {
      const lines = docBlock('memberPort').replace('10.0.0.1', `10.0.0.${n}`).replace('/n1', `/n${n}`);
      await typeOn(
        n,
        `cd /etc/understudy; sed -Ei '/^(${lines.match(/^\w+/gm)!.join('|')}):/d' member.yaml; cat >>member.yaml <<'END'\n${lines}END`,
      );
    }
    for (const n of SERVERS) await typeOn(n, docBlock('main --dry-run') + docBlock('understudy machine join'));
    await whenHealthy(1);
    expect(await typeOn(1, docBlock('UNDERSTUDY_TOKEN'))).toContain('protected');
    expect(await starts()).toEqual(before);
  });

  it('the servers are restarted under write load, and released', async () => {
    writer = new DirectWriter({ host: network.address(7), user: 'app', password: 'app', database: 'postgres' }, [5432]);
    await writer.start();
    await runOperation('understudy cluster restart');
    const primary = Number((await whenHealthy(1)).primary!.slice(1));
    await writer.waitForWrites(20);
    await writer.stop();
    expect([await writer.findLostRows(5432), writer.errors]).toEqual([[], []]);
    await runOperation('understudy cluster release');
    await psql(primary, 'insert into ledger values (0)');
    for (const n of SERVERS)
      await until(`the row on machine ${n}`, async () => (await psql(n, 'select min(n) from ledger')) === '0');
  });
});
