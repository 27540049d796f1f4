import { X509Certificate } from 'node:crypto';
import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { isIP } from 'node:net';
import { join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { testDirectory } from '../../../store/test/fixture.ts';
import { readProxySecretGenerations, readSecretGenerations, readSecrets } from '../../src/cluster-dir/secrets.ts';
import { type ClusterLayout } from '../../src/machine/config-files.ts';
import { generateMachineDirectories } from '../../src/machine/prepare-machines.ts';
import { loadServiceSettings } from '../../src/settings/service.ts';

const LAYOUT: ClusterLayout = {
  cluster: 'main',
  etcd: ['10.0.0.1', '10.0.0.2', '10.0.0.3'],
  members: ['10.0.0.1', '10.0.0.2', 'db3.example'],
  proxies: ['10.0.0.1', '10.0.0.2'],
  dataDirectory: '/var/lib/understudy',
  provider: 'system',
};

test('each address gets the files of its components, and a certificate from the shared authority', async () => {
  const directory = testDirectory();
  expect(await generateMachineDirectories(directory, LAYOUT, 'new')).toEqual({
    addresses: ['10.0.0.1', '10.0.0.2', '10.0.0.3', 'db3.example'],
    editedFiles: [],
  });
  const trust = ['ca.crt', 'machine.crt', 'machine.key', 'etcd-root.password'];
  const etcd = ['etcd.yaml', 'etcd-peer-ca.crt', 'etcd-peer.crt', 'etcd-peer.key'];
  const member = ['member.yaml', 'secrets.json'];
  expect(readdirSync(join(directory, '10.0.0.1')).sort()).toEqual(
    [...trust, ...etcd, ...member, 'proxy.yaml', 'proxy-secrets.json', 'etcd-proxy.password'].sort(),
  );
  expect(readdirSync(join(directory, '10.0.0.3')).sort()).toEqual([...trust, ...etcd].sort());
  expect(readdirSync(join(directory, 'db3.example')).sort()).toEqual([...trust, ...member].sort());
  const ca = new X509Certificate(readFileSync(join(directory, 'ca', 'ca.crt')));
  for (const address of ['10.0.0.1', 'db3.example']) {
    const certificate = new X509Certificate(readFileSync(join(directory, address, 'machine.crt')));
    expect(certificate.verify(ca.publicKey)).toBe(true);
    expect(isIP(address) ? certificate.checkIP(address) : certificate.checkHost(address)).toBe(address);
    expect(certificate.subject).not.toContain('CN=');
    expect(certificate.keyUsage).toEqual(['1.3.6.1.5.5.7.3.1', '1.3.6.1.5.5.7.3.2']);
  }
  const files = readdirSync(directory, { recursive: true, encoding: 'utf8' });
  for (const secret of files.filter(name => /(key|password|secrets\.json)$/.test(name)))
    expect(statSync(join(directory, secret)).mode & 0o077, secret).toBe(0);
});

test('the services accept the generated files and agree on the cluster', async () => {
  const directory = testDirectory();
  await generateMachineDirectories(directory, LAYOUT, 'new');
  const member = await loadServiceSettings(join(directory, 'db3.example'), 'member.yaml', {});
  const proxy = await loadServiceSettings(join(directory, '10.0.0.2'), 'proxy.yaml', {});
  expect(member).toMatchObject({
    settings: { httpTls: 'machine' },
    machineTls: { cert: join(directory, 'db3.example', 'machine.crt') },
  });
  expect(member).toMatchObject({ name: 'n3', settings: { host: 'db3.example', memberPort: 5433, provider: 'system' } });
  expect(proxy).toMatchObject({
    name: 'p2',
    settings: { host: '10.0.0.2', port: 5432, data: '/var/lib/understudy/p2' },
  });
  expect(proxy.etcd.endpoints).toEqual(member.etcd.endpoints);
  expect((await readProxySecretGenerations(proxy.secretsPath)).newest).toEqual({
    router: (await readSecrets(member.secretsPath)).router,
  });
});

test("a proxy's machine gets only the router's passwords, also after a rotation or if it had a member", async () => {
  const directory = testDirectory();
  await generateMachineDirectories(directory, LAYOUT, 'new');
  await generateMachineDirectories(directory, { ...LAYOUT, members: ['10.0.0.1'], proxies: ['db3.example'] }, 'rotate');
  const read = (...path: string[]): string => readFileSync(join(directory, ...path), 'utf8');
  const all = readdirSync(join(directory, 'db3.example'))
    .map(name => read('db3.example', name))
    .join();
  const { newest, earlier } = await readSecretGenerations(join(directory, 'ca', 'secrets.json'));
  for (const { router, superuser, replication, token } of [newest, ...earlier]) {
    expect(all).toContain(router);
    for (const secret of [superuser, replication, token, read('ca', 'etcd-root.password')])
      expect(all).not.toContain(secret);
  }
});

test('an existing authority is never overwritten, and renewing keeps it and the secrets', async () => {
  const directory = testDirectory();
  await expect(generateMachineDirectories(directory, LAYOUT, 'renew')).rejects.toThrow(UnderstudyError);
  await generateMachineDirectories(directory, LAYOUT, 'new');
  const read = (file: string): string => readFileSync(join(directory, file), 'utf8');
  const kept = ['ca/ca.crt', 'ca/ca.key', 'ca/secrets.json', '10.0.0.1/member.yaml'];
  const before = kept.map(read);
  const certificate = read('10.0.0.1/machine.crt');
  await expect(generateMachineDirectories(directory, LAYOUT, 'new')).rejects.toThrow(UnderstudyError);
  await generateMachineDirectories(directory, LAYOUT, 'renew');
  expect(kept.map(read)).toEqual(before);
  expect(read('10.0.0.1/machine.crt')).not.toBe(certificate);
});

test('renewing overwrites unedited files, and writes .new files next to edited ones', async () => {
  const directory = testDirectory();
  await generateMachineDirectories(directory, LAYOUT, 'new');
  const read = (file: string): string => readFileSync(join(directory, file), 'utf8');
  const edited = `${read('10.0.0.1/member.yaml')}postgres:\n  max_connections: 300\n`;
  writeFileSync(join(directory, '10.0.0.1/member.yaml'), edited);
  // One etcd machine is lost and replaced by another.
  const layout = { ...LAYOUT, etcd: ['10.0.0.1', '10.0.0.2', '10.0.0.4'] };
  const { editedFiles } = await generateMachineDirectories(directory, layout, 'renew');
  expect(editedFiles).toEqual(['10.0.0.1/member.yaml']);
  expect(read('10.0.0.1/member.yaml')).toBe(edited);
  for (const file of ['10.0.0.1/member.yaml.new', '10.0.0.2/member.yaml', '10.0.0.1/proxy.yaml']) {
    expect(read(file), file).toContain('https://10.0.0.4:2379');
    expect(read(file), file).not.toContain('10.0.0.3');
  }
  expect(read('.gitignore')).toBe('*\n');
  expect((await generateMachineDirectories(directory, layout, 'renew')).editedFiles).toEqual(['10.0.0.1/member.yaml']);
});
