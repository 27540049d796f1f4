// Steps that change a running release.

import assert from 'node:assert/strict';
import pg from 'pg';
import {
  applicationLogin,
  followPage,
  get,
  query,
  readSecret,
  sh,
  status,
  UPGRADE,
  understudy,
  untilPasses,
} from './kubectl.ts';
import { listPodIds, observe, settle } from './observe.ts';
import { serveMetrics, startBucket } from './services.ts';

async function switchOverTo(member: string, memberCount?: number): Promise<void> {
  if ((await status()).primary !== member) await understudy(`switchover --yes --to ${member}`);
  await settle(memberCount);
}

const awaitReadsOn = (member: string): Promise<void> =>
  untilPasses(async () => assert((await status()).router.reads[member], `${member} gets no reads`));

async function requireOnlyOriginalSlots(): Promise<void> {
  const { password } = await readSecret('db-app');
  for (const { host, port } of (await status()).members)
    await untilPasses(async () => {
      const [member, ssl] = [await readSecret('db-member-tls'), { rejectUnauthorized: false }];
      const login = {
        host,
        port,
        user: 'app',
        password,
        ssl: { ...ssl, cert: member['tls.crt'], key: member['tls.key'] },
      };
      assert.doesNotMatch(
        JSON.stringify(await query(login, 'select slot_name from pg_replication_slots')),
        /m[34]|r\d/,
      );
    });
}

async function scale(): Promise<void> {
  const scaleUp = async (): Promise<void> => {
    await followPage('member.replicas=5');
    await awaitReadsOn('m4');
    assert.match(await sh('kubectl logs db-member-4'), /has warmed its cache with [\d.]+ Mi?B/);
  };
  await observe('Scaling from 3 to 5 members', 'planned', scaleUp, 5);
  await switchOverTo('m4', 5);
  await observe('Scaling from 5 to 3, which removes the primary', 'planned', () => followPage('member.replicas=3'));
  await requireOnlyOriginalSlots();
}

async function rollBack(): Promise<void> {
  const login = await applicationLogin();
  await sh(`${UPGRADE} --wait --set member.replicas=4 --set 'accessRules=hostssl all postgres all scram-sha-256'`);
  await settle(4);
  await assert.rejects(query(login, 'select'), { code: '28000' });
  await sh('helm rollback db --wait; kubectl rollout status sts/db-member');
  await settle();
  await query(login, 'select');
}

async function changeApplication(): Promise<void> {
  const [before, oldLogin] = [await listPodIds(), await applicationLogin()];
  await followPage('application.extensions');
  await followPage('create job new-url', { PASSWORD: 'a new/password' });
  await untilPasses(async () => {
    assert.match((await readSecret('db-app'))['url']!, /a%20new%2Fpassword/);
    assert.deepEqual(await query(await applicationLogin(), "select similarity('a', 'a')"), [{ similarity: 1 }]);
  });
  await assert.rejects(query(oldLogin, 'select'), { code: '28P01' });
  assert.equal(await listPodIds(), before);
}

/** The Service sends each connection to any proxy, so about half of the cancels have to be passed on. */
async function cancelThroughService(): Promise<void> {
  const login = await applicationLogin();
  const target = new pg.Client(login);
  await target.connect();
  const cancel = `select pg_cancel_backend(${(target as unknown as { processID: number }).processID}) as done`;
  for (let i = 0; i < 10; i++) assert.deepEqual(await query(login, cancel), [{ done: true }]);
  await target.end();
}

async function autoscale(): Promise<void> {
  let cpu = '1';
  const atOnce = { stabilizationWindowSeconds: 0, policies: [{ type: 'Pods', value: 1, periodSeconds: 1 }] };
  const stopMetrics = await serveMetrics(() => cpu);
  await observe('The autoscaler adds and removes a read replica', 'planned', async () => {
    const autoscaling = { maxReplicas: 2, behavior: { scaleUp: atOnce, scaleDown: atOnce } };
    await sh(`${UPGRADE} --values - <<<'${JSON.stringify({ readReplica: { autoscaling } })}'`);
    await followPage('readReplica.autoscaling.enabled');
    await awaitReadsOn('r1');
    cpu = '1m';
    await settle(4);
    await sh(`${UPGRADE} --force-conflicts --set readReplica.autoscaling.enabled=false`);
  });
  await observe('The autoscaler adds and removes a proxy', 'planned', async () => {
    const awaitProxies = (count: string): Promise<void> =>
      untilPasses(async () => assert.equal(await get('deploy/db-proxy', '.status.readyReplicas'), count));
    const autoscaling = { maxReplicas: 3, behavior: { scaleDown: atOnce } };
    cpu = '1';
    await sh(`${UPGRADE} --values - <<<'${JSON.stringify({ proxy: { autoscaling } })}'`);
    await followPage('proxy.autoscaling.enabled');
    await awaitProxies('3');
    cpu = '1m';
    await awaitProxies('2');
    await sh(`${UPGRADE} --force-conflicts --set proxy.autoscaling.enabled=false`);
  });
  await stopMetrics();
  await requireOnlyOriginalSlots();
}

async function configure(): Promise<void> {
  await startBucket();
  await observe('Settings, access rules and backups change', 'planned', async () => {
    await sh(`${UPGRADE} --set settings.postgres.max_connections=many`);
    await untilPasses(() => sh('kubectl logs db-member-2 | grep many'));
    await followPage('s3.env');
  });
  const login = await applicationLogin();
  assert.deepEqual(await query(login, 'show max_connections'), [{ max_connections: '300' }]);
  await assert.rejects(query({ ...login, ssl: false }, 'select'), { code: '28000' });
  await understudy('psql -c "create table made_by_admin ()"');
}

async function lowerLimit(): Promise<void> {
  await sh(`${UPGRADE} --wait --set settings.postgres.max_connections=250; kubectl rollout status sts/db-member`);
  await settle();
  await untilPasses(async () => assert((await status()).members.every(member => member.pendingRestart)));
  await followPage('understudy cluster restart');
  await settle();
  assert.deepEqual(await query(await applicationLogin(), 'show max_connections'), [{ max_connections: '250' }]);
}

async function upgrade(): Promise<void> {
  // The pod with the highest ordinal is replaced first, so this is the worst case.
  await switchOverTo('m2');
  await observe('A new image for members, proxies and etcd', 'planned', () =>
    Promise.all([
      followPage('image.tag="$TAG"', { TAG: 'next' }),
      untilPasses(async () => assert.match(await understudy('status || true'), /versions of Understudy differ/)),
    ]),
  );
  assert.match(Object.keys((await status()).versions!).join(), /^[^,]+-next$/);
}

async function growVolumes(): Promise<void> {
  const before = await listPodIds();
  await observe('The volumes are enlarged', 'planned', () => followPage('storage.size'));
  assert.equal(await get('pvc/data-db-member-1', '.spec.resources.requests.storage'), '50Gi');
  assert.equal(await listPodIds(), before);
}

async function renewCertificates(): Promise<void> {
  const before = await listPodIds();
  const servers = [
    ['server', 'db:5432 -starttls postgres'],
    ['member', 'db-member-0.db-members:5433 -starttls postgres'],
    ['member', 'db-member-0.db-members:8008'],
    ['etcd', 'db-etcd-0:2379'],
  ];
  await observe('All certificates are renewed', 'planned', async () => {
    await followPage('create job renew');
    for (const [kind, address] of servers)
      await untilPasses(async () => {
        const shown = await sh(`openssl s_client -connect ${address} </dev/null | openssl x509`);
        assert.equal(shown, (await readSecret(`db-${kind}-tls`))['tls.crt']!.trim());
      });
  });
  assert.equal(await listPodIds(), before);
}

export const CHANGE_STEPS: Readonly<Record<string, () => Promise<void>>> = {
  application: changeApplication,
  cancel: cancelThroughService,
  scale,
  rollback: rollBack,
  autoscale,
  configure,
  'lower-limit': lowerLimit,
  upgrade,
  'grow-volumes': growVolumes,
  'renew-certificates': renewCertificates,
};
