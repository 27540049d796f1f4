import { cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { parseAllDocuments } from 'yaml';
import { createDocRunner, describeOnMachines } from '../machines/doc-runner.ts';
import { expectSuccess, run } from '../support/program.ts';
import { until } from '../support/wait.ts';

const read = (path: string): string => readFileSync(new URL(`../../packaging/${path}`, import.meta.url), 'utf8');

const MANIFESTS = read('kubernetes/understudy.yaml');
const objects = parseAllDocuments(MANIFESTS).map(document => document.toJS());
const podSpec = (role: string) =>
  objects.find(({ kind, metadata }) => kind === 'StatefulSet' && metadata.name === `understudy-${role}`).spec.template
    .spec;
const [MAKE_TOOLS = '', ...RUNS] = [
  ...read('docker/Dockerfile')
    .replaceAll('\\\n', '')
    .matchAll(/^RUN (.*)$/gm),
].map(([, line]) => line!);

/** The pods by machine number. The etcd nodes run on the same machines as the members. */
const PODS = new Map([
  [1, { name: 'understudy-member-0', role: 'member', hosts: 'understudy-member-0.understudy-members etcd-0.etcd' }],
  [2, { name: 'understudy-member-1', role: 'member', hosts: 'understudy-member-1.understudy-members etcd-1.etcd' }],
  [3, { name: 'understudy-member-2', role: 'member', hosts: 'understudy-member-2.understudy-members etcd-2.etcd' }],
  [4, { name: 'understudy-proxy-0', role: 'proxy', hosts: 'understudy-proxy-0.understudy' }],
]);
const MEMBERS = [1, 2, 3];

/**
 * No container engine is used. The Dockerfile's RUN lines prepare machines in namespaces, and the test plays the part
 * of the kubelet for the manifests.
 */
describeOnMachines('the image and the Kubernetes manifests', ['micromamba'], () => {
  const reader = createDocRunner();
  const { network, machines, trusted, layer, typeOn } = reader;
  const machine = (n: number) => machines.get(network.address(n))!;
  const generated = (...path: string[]): string => join(trusted, 'machines-of-pods', ...path);

  async function prepare(n: number): Promise<void> {
    const { name, hosts } = PODS.get(n)!;
    const [podHost, etcd] = hosts.split(' ');
    const names = [...PODS].map(([number, pod]) => `10.0.0.${number} ${pod.hosts}`).join('\n');
    // The base image has neither Debian's PostgreSQL nor a user or group with ID 999.
    await typeOn(
      n,
      `systemctl stop etcd 'postgresql*'; sed -i '/^postgres:/d; /:999:/d' /etc/passwd /etc/group /etc/shadow /etc/gshadow
      echo '${names}' >>/etc/hosts; ln -s /opt/installed/tools /opt/postgresql; mkdir /etc/understudy /etc/understudy-secret
      ${RUNS.join('\n')}`,
    );
    for (const [file, text] of Object.entries<string>(objects.find(({ kind }) => kind === 'ConfigMap').data))
      writeFileSync(machine(n).path(`/etc/understudy/${file}`), text);
    const secret = {
      'ca.crt': 'ca/ca.crt',
      'secrets.json': 'ca/secrets.json',
      [`${name}.crt`]: `${podHost}/machine.crt`,
      [`${name}.key`]: `${podHost}/machine.key`,
    };
    for (const [file, from] of Object.entries(secret))
      cpSync(generated(from), machine(n).path(`/etc/understudy-secret/${file}`));
    if (etcd) cpSync(generated(etcd), machine(n).path('/srv/etcd'), { recursive: true });
  }

  /**
   * Starts a pod. Its volumes get the `fsGroup` permissions at every start, as with storage drivers that ignore the
   * change policy.
   */
  async function start(n: number): Promise<void> {
    const { name, role } = PODS.get(n)!;
    const { securityContext, containers, terminationGracePeriodSeconds } = podSpec(role);
    writeFileSync(machine(n).path('/srv/args'), containers[0].args[0]);
    await typeOn(
      n,
      `chgrp -R ${securityContext.fsGroup} /var/lib/understudy /etc/understudy-secret; chmod 0440 /etc/understudy-secret/*
      chmod -R g+rwX /var/lib/understudy; find /var/lib/understudy -type d -exec chmod g+s {} +
      systemd-run --unit understudy-pod --uid ${securityContext.runAsUser} --gid ${securityContext.runAsGroup} --setenv HOSTNAME=${name} \
        -p KillMode=mixed -p TimeoutStopSec=${terminationGracePeriodSeconds} sh /srv/args`,
    );
  }

  const probe = async (n: number, which: 'liveness' | 'readiness'): Promise<boolean> => {
    const { path } = podSpec('member').containers[0][`${which}Probe`].httpGet;
    return (await machine(n).run(`curl -fsk --max-time 5 https://${network.address(n)}:8008${path}`)).code === 0;
  };
  const waitForProbe = (n: number, which: 'liveness' | 'readiness'): Promise<true> =>
    until(`the ${which} of pod ${n}`, async () => ((await probe(n, which)) ? true : null));

  const client = (command: string): Promise<string> =>
    typeOn(
      4,
      `PGHOST=10.0.0.4 PGUSER=postgres PGPASSWORD='${JSON.parse(readFileSync(generated('ca', 'secrets.json'), 'utf8')).superuser}' ${command}`,
    );

  beforeAll(async () => {
    await reader.begin([...PODS.keys()]);
    expectSuccess(
      await run('sh', ['-c', MAKE_TOOLS.replaceAll('/opt/postgresql', join(layer, 'tools'))], { timeoutMs: 300_000 }),
    );
    const [members, proxies, init] = MANIFESTS.split('\n').flatMap(line =>
      line.startsWith('#   ') ? [line.slice(1)] : [],
    );
    mkdirSync(generated());
    expectSuccess(
      await reader.type(
        `${members}\n${proxies}\n${init!.replace('--out machines', `--out ${generated()} --data-dir /srv/etcd-data`)}`,
      ),
    );
    await Promise.all([...PODS.keys()].map(prepare));
  });
  afterAll(() => network.remove());

  it('members are live but not ready while etcd is down', async () => {
    await Promise.all([...PODS.keys()].map(start));
    for (const n of MEMBERS) await waitForProbe(n, 'liveness');
    expect(await probe(1, 'readiness')).toBe(false);
  });

  it('the pods form a cluster using their DNS names', async () => {
    for (const n of MEMBERS)
      await typeOn(
        n,
        'systemd-run --unit understudy-own-etcd --working-directory /srv/etcd etcd --config-file etcd.yaml',
      );
    for (const n of MEMBERS) await waitForProbe(n, 'readiness');
    await until('the proxy', () => client("psql -c 'select 1'").catch(() => null));
    expect(await client("psql -c 'create table kept(n int)'")).toContain('CREATE TABLE');
  });

  it('the pods are replaced one at a time while writes continue, and the data can be dumped', async () => {
    for (const n of MEMBERS.toReversed()) {
      await typeOn(n, 'systemctl stop understudy-pod');
      await client(`psql -c 'insert into kept values (${n})'`);
      await start(n);
      await waitForProbe(n, 'readiness');
    }
    expect(await client('pg_dump --table kept')).toContain('FROM stdin;\n3\n2\n1\n');
  });
});
