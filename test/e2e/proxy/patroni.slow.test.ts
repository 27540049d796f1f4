import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { expect, it, onTestFinished } from 'vitest';
import { PATRONI_PASSWORD } from '../../../bench/failover/patroni-config.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { spawnExternalProxy } from '../../support/external-proxy.ts';
import { PatroniCluster } from '../../support/patroni.ts';
import { expectSuccess, run } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const CREATE_CERTIFICATE =
  'req -x509 -newkey rsa:2048 -nodes -keyout - -subj /CN=patroni -addext subjectAltName=IP:127.0.0.1';

it.runIf(has('etcd', 'patroni', 'patronictl', 'postgresql-15', 'openssl'))(
  'the proxy asks Patroni over HTTPS, obeys noloadbalance, and keeps a paused leader whose Patroni has stopped',
  async () => {
    const etcd = await EtcdCluster.start(1);
    onTestFinished(() => etcd.stop());
    const patroni = await PatroniCluster.start(new URL(etcd.endpoints[0]!).host, ['p1', 'p2']);
    onTestFinished(() => patroni.remove());
    const [leader, replica] = [patroni.nodes[0]!, patroni.nodes[1]!];
    expectSuccess(await patroni.patronictl('pause', '--wait'));
    const pem = join(patroni.directory, 'api.pem');
    writeFileSync(pem, (await run('openssl', CREATE_CERTIFICATE.split(' '))).stdout);
    for (const node of patroni.nodes)
      patroni.reconfigure(node, { restapi: { certfile: pem, cafile: pem, verify_client: 'required' } });
    const apis = patroni.nodes.map(({ restPort }) => `https://127.0.0.1:${restPort}`).join();
    const start = async (env: NodeJS.ProcessEnv) => {
      const flags = ['--patroni', apis, '--router-user', 'postgres'];
      const proxy = await spawnExternalProxy(flags, patroni.directory, {
        UNDERSTUDY_ROUTER_PASSWORD: PATRONI_PASSWORD,
        ...env,
      });
      onTestFinished(() => proxy.stop());
      return proxy;
    };
    const distrustful = await start({ PATRONI_CTL_CERTFILE: pem });
    await distrustful.waitForLog(/Waiting for Patroni.*self.signed/);
    await distrustful.stop();
    const proxy = await start({ PATRONI_CTL_CACERT: pem, PATRONI_CTL_CERTFILE: pem });
    await proxy.waitForLog(/The proxy listens/);
    const client = new pg.Client({ host: '127.0.0.1', port: proxy.port, user: 'postgres', password: PATRONI_PASSWORD });
    await client.on('error', () => undefined).connect();
    await client.query('create table t as select 1 as i');
    const isOnReplica = async (): Promise<boolean> =>
      (await client.query('select pg_is_in_recovery() as r from t')).rows[0].r;
    await until('a read on the replica', isOnReplica);

    patroni.reconfigure(replica, { tags: { noloadbalance: true } });
    await until('the tag applies', async () => {
      const { members, verdict } = await proxy.status();
      return verdict === 'healthy' && !members.some(({ servesReads }) => servesReads) && !(await isOnReplica());
    });

    await patroni.stopPatroni([leader]);
    await until("the leader's key expires", async () => !(await patroni.patronictl('list')).stdout.includes('p1'));
    // The answer that lacks the tag also lacks the leader.
    patroni.reconfigure(replica, { tags: { noloadbalance: false } });
    await until('a read on the replica', isOnReplica);
    await client.query('update t set i = 2');
    expect((await proxy.status()).verdict).toBe('healthy');

    await patroni.stopPatroni();
    await proxy.waitForLog(/Patroni cannot be reached/);
    await client.query('update t set i = 3');
  },
);
