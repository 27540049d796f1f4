// Steps that create a release or a container.

import assert from 'node:assert/strict';
import {
  applicationLogin,
  create,
  followPage,
  get,
  podOf,
  query,
  readLogin,
  readSecret,
  sh,
  status,
  understudy,
  untilPasses,
} from './kubectl.ts';
import { observe, settle } from './observe.ts';

export async function install(): Promise<void> {
  await sh('kubectl label --overwrite namespace default pod-security.kubernetes.io/enforce=restricted');
  console.log(await followPage('helm test db'));
  await settle();
  assert.match(await get('pods', '..restartCount'), /^[0 ]+$/);
  const login = await applicationLogin();
  await query(login, 'create table ledger (id uuid primary key)');
  await understudy('extension add vector --database app');
  const facts = "select current_setting('shared_buffers') a, current_setting('is_superuser') b, '[1]'::vector c";
  assert.deepEqual(await query(login, facts), [{ a: '512MB', b: 'off', c: '[1]' }]);
  await understudy(`psql -c "create database english template template0 locale_provider libc locale 'en_US.UTF-8'"`);
  assert.match(await understudy('url'), /@db\.default\.svc:5432/);

  const readFiles = (pod: string): Promise<string> => sh(`kubectl exec ${pod} -- sh -c 'cat /etc/understudy/*; env'`);
  const [caKey, memberKey] = [(await readSecret('db-ca'))['tls.key']!, (await readSecret('db-member-tls'))['tls.key']!];
  const { superuser, replication, token } = JSON.parse((await readSecret('db-passwords'))['member.json']!);
  const proxyFiles = await readFiles('deploy/db-proxy');
  assert((await readFiles('db-member-0')).includes(memberKey));
  const etcd = await readSecret('db-etcd');
  for (const secret of [
    caKey,
    memberKey,
    etcd['etcd-root.password'],
    etcd['etcd-peer.key'],
    superuser,
    replication,
    token,
  ])
    assert(!proxyFiles.includes(secret.trim()));
  for (const pod of ['db-member-0', 'db-etcd-0']) assert(!(await readFiles(pod)).includes(caKey.trim()));
  await assert.rejects(sh('kubectl get secret db-ca --as system:serviceaccount:default:db-member'), /Forbidden/);
  for (const pod of ['db-member-0', 'deploy/db-proxy']) await sh(`kubectl exec ${pod} -- healthcheck.sh`);
  await untilPasses(async () => assert.match(await understudy('status', 'deploy/db-proxy'), /HEALTHY/));
  await assert.rejects(understudy('url', 'deploy/db-proxy'), /token is missing or wrong/);
}

export async function reinstall(): Promise<void> {
  const before = await readSecret('db-app');
  await observe('The release is uninstalled and installed again', 'unplanned', () => followPage('helm uninstall'));
  assert.deepEqual(await readSecret('db-app'), before);
}

export async function restore(): Promise<void> {
  const [login, rows] = [await applicationLogin(), 'select id from ledger order by id'];
  const awaitArchive = async (): Promise<void> => {
    const nowMs = Date.now();
    await untilPasses(async () => {
      const { archive } = await status(podOf((await status()).primary!));
      assert(archive?.oldestAtMs && archive.newestAtMs! > nowMs, JSON.stringify(archive));
    });
  };
  await awaitArchive();
  const [expected, time] = [await query(login, rows), new Date().toISOString()];
  await query(login, 'insert into ledger values (gen_random_uuid())');
  await awaitArchive();
  await followPage('helm install restored', { TIME: time });
  assert.deepEqual(await query(await applicationLogin('restored'), rows), expected);
  await sh('helm uninstall restored --wait --cascade foreground');
}

/** Applies rendered manifests twice, as Argo CD does. They use the etcd and the certificates of the release `db`. */
export async function applyTemplate(): Promise<void> {
  const render = `helm template own packaging/helm/understudy --no-hooks --set member.replicas=1,proxy.replicas=1 \
    --set 'etcd.endpoints={https://db-etcd-0:2379}',etcd.clientSecret=db-proxy-tls,networkPolicy.enabled=true \
    --set etcd.logins.member.user=root,etcd.logins.member.secret=db-etcd,etcd.logins.member.key=etcd-root.password \
    --set etcd.logins.proxy.user=root,etcd.logins.proxy.secret=db-etcd,etcd.logins.proxy.key=etcd-root.password \
    --set-json 'roles={"shop":{}},databases={"shop":{"owner":"shop"}}' \
    --set tls.secrets.member=db-member-tls,tls.secrets.proxy=db-proxy-tls,tls.secrets.server=db-server-tls`;
  await assert.rejects(sh(`${render} --set settings.port=6432`), /the chart determines it/);
  await assert.rejects(sh(render.replace('own', 'o'.repeat(33))), /at most 32/);
  assert.equal(await sh(render), await sh(render));
  await sh(`${render} | kubectl apply -f -; kubectl rollout status deployment own-proxy`);
  const readLogins = (): Promise<unknown> => Promise.all(['own-app', 'own-role-shop'].map(readSecret));
  const before = await readLogins();
  await sh(`kubectl delete jobs -l app.kubernetes.io/instance=own; ${render} | kubectl apply -f -
    kubectl wait jobs -l app.kubernetes.io/instance=own --for condition=Complete --timeout 300s`);
  assert.deepEqual(await readLogins(), before);
  const ssl = { ca: (await readSecret('db-ca'))['tls.crt'], checkServerIdentity: () => undefined };
  await untilPasses(async () => query({ ...(await applicationLogin('own')), ssl }, 'create table ledger ()'));
  await untilPasses(async () => query({ ...(await readLogin('own-role-shop')), ssl }, 'create table orders ()'));
  assert.doesNotMatch(await understudy('events --json', 'own-member-0'), /not applied yet/);
  await sh(`${render} | kubectl delete -f -`);
}

/** Runs the image without arguments, as a compose file would. */
export async function runImageAlone(): Promise<void> {
  const variables = { POSTGRES_USER: 'blog', POSTGRES_PASSWORD: 'secret', POSTGRES_DB: 'posts' };
  const metadata = { name: 'alone', namespace: 'kube-public' };
  await create({
    apiVersion: 'v1',
    kind: 'ConfigMap',
    metadata,
    data: { 'a.sql': 'create table post as select 1 id;' },
  });
  const container = {
    name: 'db',
    image: 'understudy',
    imagePullPolicy: 'Never',
    env: Object.entries(variables).map(([name, value]) => ({ name, value })),
    resources: { requests: { cpu: '250m', memory: '1Gi' }, limits: { memory: '12Gi' } },
    readinessProbe: { exec: { command: ['healthcheck.sh'] }, timeoutSeconds: 30 },
    volumeMounts: [{ name: 'init', mountPath: '/docker-entrypoint-initdb.d' }],
  };
  const volumes = [{ name: 'init', configMap: { name: 'alone' } }];
  await create({ apiVersion: 'v1', kind: 'Pod', metadata, spec: { containers: [container], volumes } });
  const pod = '--namespace kube-public pod/alone';
  await sh(`kubectl wait ${pod} --for condition=Ready --timeout 300s; kubectl exec ${pod} -- pg_isready -U blog`);
  const login = { connectionString: `postgresql://blog:secret@${await get(pod, '.status.podIP')}/posts` };
  // /dev/shm has 64 MB, which limits the memory of a parallel index build.
  const rows = await query(login, "select id, current_setting('maintenance_work_mem') memory from post");
  assert.deepEqual(rows, [{ id: 1, memory: '64MB' }]);
  assert.equal(await sh(`kubectl exec ${pod} -- cat /proc/1/comm`), 'tini');
  assert.equal(await sh(`kubectl exec ${pod} -- find /opt /usr -name initdb`), '/opt/postgresql/bin/initdb');
  await sh(`kubectl delete ${pod}`);
}
