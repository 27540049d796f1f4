import { expect, test } from 'vitest';
import { createCertificateAuthority } from '../../src/certificates/authority.ts';
import { findAuthorityConflict, findLoginConflict, renewIfDue } from '../../src/kubernetes/secrets.ts';

test('a certificate is kept until it is old, lacks a name, or has another authority', async () => {
  const day = (n: number): number => Date.now() + n * 86_400_000;
  const authority = await createCertificateAuthority('db', day(0));
  const secret = await renewIfDue({}, authority, ['db', 'db.shop.svc'], day(0));
  expect(await renewIfDue(secret, authority, ['db', 'db.shop.svc'], day(200))).toEqual(secret);
  expect(await renewIfDue(secret, authority, ['db'], day(220))).not.toEqual(secret);
  expect(await renewIfDue(secret, authority, ['db', 'db.example'], day(0))).not.toEqual(secret);
  expect(await renewIfDue(secret, await createCertificateAuthority('db', day(0)), ['db'], day(0))).not.toEqual(secret);
});

test('a lost Secret or a changed login does not replace what a cluster relies on', () => {
  const application = { username: 'app', database: 'app', host: 'db', port: '5432' };
  const request = {
    release: 'db',
    certificates: { 'db-tls': ['db'] },
    serverSecret: 'db-tls',
    etcdHosts: ['e'],
    application,
  } as const;
  const findConflict = (existing: Parameters<typeof findLoginConflict>[1]) =>
    findAuthorityConflict(request, existing) ?? findLoginConflict(request, existing);
  const app = { ...application, url: 'postgresql://' };
  const all = { 'db-ca': { 'tls.key': 'key' }, 'db-tls': {}, 'db-passwords': {}, 'db-etcd': {}, 'db-app': app };
  for (const existing of [{}, { 'db-app': { password: 'own' } }, all, { ...all, 'db-tls': undefined }])
    expect(findConflict(existing)).toBeNull();
  for (const name of ['db-ca', 'db-passwords', 'db-etcd'])
    expect(findConflict({ ...all, [name]: undefined })).toContain(`${name} is missing`);
  for (const key of ['username', 'database'])
    expect(findConflict({ ...all, 'db-app': { ...app, [key]: 'old' } })).toContain('a new cluster');
});
