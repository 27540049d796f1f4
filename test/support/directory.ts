// Runs OpenLDAP's slapd on loopback, with people whose password is `ldap-pw`.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Client } from 'ldapts';
import {
  createCertificateAuthority,
  issueRouterCertificate,
} from '../../packages/server/src/certificates/authority.ts';
import { freePort } from './free-port.ts';
import { until } from './wait.ts';

export const BASE = 'dc=example,dc=org';
export const PEOPLE = `ou=people,${BASE}`;
export const SEARCHER = { dn: `cn=search,${BASE}`, password: 'search "pw' };
export const LDAP_PASSWORD = 'ldap-pw';

export interface Directory {
  readonly port: number;
  /** For LDAPS. The certificate is valid for 127.0.0.1 and localhost, but slapd also listens on 127.0.0.2. */
  readonly tlsPort: number;
  readonly ca: string;
  readonly caFile: string;
  /** For `proxy.ldapPasswordFile`. */
  readonly passwordFile: string;
  add(uid: string, parent?: string, attributes?: Record<string, string>): Promise<void>;
  remove(uid: string): Promise<void>;
  signal(signal: 'SIGSTOP' | 'SIGCONT'): void;
  stop(): Promise<void>;
}

/** Only `SEARCHER` may see the attribute `mail`. As in Active Directory, a bind with an empty password succeeds. */
export async function startDirectory(parent: string): Promise<Directory> {
  const at = (name: string): string => join(parent, 'ldap', name);
  mkdirSync(at('db'), { recursive: true });
  const authority = await createCertificateAuthority('directory', Date.now());
  const { cert, key } = await issueRouterCertificate(authority, ['127.0.0.1', 'localhost'], Date.now());
  const config = `include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
allow bind_anon_dn
TLSCertificateFile ${at('cert')}
TLSCertificateKeyFile ${at('key')}
database mdb
dbnosync
directory ${at('db')}
suffix ${BASE}
rootdn cn=admin,${BASE}
rootpw admin
access to attrs=userPassword by anonymous auth
access to attrs=mail by dn.exact=${SEARCHER.dn} read
access to * by * read
`;
  const passwords = `"${SEARCHER.dn}" "${SEARCHER.password.replaceAll('"', '""')}"\n`;
  for (const [name, text] of Object.entries({ config, cert, key, ca: authority.cert, passwords }))
    writeFileSync(at(name), text);
  const [port, tlsPort] = [await freePort(), await freePort()];
  const urls = `ldap://127.0.0.1:${port} ldaps://127.0.0.1:${tlsPort} ldaps://127.0.0.2:${tlsPort}`;
  const slapd = spawn('slapd', ['-d', '0', '-f', at('config'), '-h', urls], { stdio: 'inherit' });
  const ended = once(slapd, 'exit');
  const admin = new Client({ url: `ldap://127.0.0.1:${port}` });
  await until('slapd', () =>
    admin.bind(`cn=admin,${BASE}`, 'admin').then(
      () => true,
      () => false,
    ),
  );
  await admin.add(BASE, { objectClass: ['dcObject', 'organization'], o: 'example' });
  await admin.add(SEARCHER.dn, { objectClass: 'person', sn: 'search', userPassword: SEARCHER.password });
  for (const dn of [PEOPLE, `ou=guests,${PEOPLE}`]) await admin.add(dn, { objectClass: 'organizationalUnit' });
  const person = { objectClass: 'inetOrgPerson', cn: 'a', sn: 'b', userPassword: LDAP_PASSWORD };
  return {
    port,
    tlsPort,
    ca: authority.cert,
    caFile: at('ca'),
    passwordFile: at('passwords'),
    add: (uid, under = PEOPLE, attributes = {}) => admin.add(`uid=${uid},${under}`, { ...person, ...attributes }),
    remove: uid => admin.del(`uid=${uid},${PEOPLE}`),
    signal: signal => void slapd.kill(signal),
    stop: async () => {
      slapd.kill('SIGKILL');
      await ended;
      await admin.unbind().catch(() => undefined);
    },
  };
}
