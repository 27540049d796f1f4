// Reads the files with which a router reaches LDAP servers and OAuth issuers. Only a router's own settings can name
// them, because whoever can change the access rules could otherwise have any file sent to a server.

import { type Settings, UnderstudyError } from '@understudy/core/cluster';
import type { ProxyOptions } from '@understudy/proxy/options';
import { readReferencedFile } from '../settings/file.ts';
import { readUsersFile } from '../settings/users-file.ts';

export type ProviderFiles = Pick<ProxyOptions, 'providerCa' | 'ldapPasswords'>;

/** Throws `bad-config`. */
export async function readProviderFiles({ tls, proxy }: Settings): Promise<ProviderFiles> {
  const providerCa = tls.providerCa === null ? null : await readReferencedFile(tls.providerCa);
  if (providerCa?.includes('-----BEGIN CERTIFICATE-----') === false)
    throw new UnderstudyError('bad-config', { path: tls.providerCa!, why: 'it holds no certificate in PEM format' });
  const ldapPasswords = proxy.ldapPasswordFile === null ? {} : await readUsersFile(proxy.ldapPasswordFile, 'DN');
  return { providerCa, ldapPasswords };
}
