// A directory, an issuer and access rules for both, for tests of whole clusters.

import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { onTestFinished } from 'vitest';
import { BASE, type Directory, SEARCHER, startDirectory } from './directory.ts';
import { TestIssuer } from './issuer.ts';

/** `ann` and `leaver` use the directory, `analyst` uses SASL OAUTHBEARER, and `bob` sends his token as a password. */
export const COMPANY_ROLES_SQL = `CREATE ROLE ann LOGIN; CREATE ROLE leaver LOGIN; CREATE ROLE bob LOGIN;
  CREATE ROLE analyst LOGIN; CREATE TABLE visits (who name DEFAULT current_user); GRANT ALL ON visits TO PUBLIC`;
export const VISIT_SQL = 'INSERT INTO visits DEFAULT VALUES RETURNING who';

export interface Company {
  readonly directory: Directory;
  readonly issuer: TestIssuer;
  /** For a router's configuration file. */
  readonly settings: object;
  /** The arguments of the command that applies the rules. */
  readonly command: readonly string[];
}

/** The servers end with the test. */
export async function startCompany(parent: string): Promise<Company> {
  const [directory, issuer] = [await startDirectory(parent), await TestIssuer.start()];
  onTestFinished(() => {
    issuer.stop();
    return directory.stop();
  });
  for (const uid of ['ann', 'leaver']) await directory.add(uid);
  const [hba, ident] = [join(parent, 'pg_hba.conf'), join(parent, 'pg_ident.conf')];
  writeFileSync(
    hba,
    `local all postgres peer
host all postgres all scram-sha-256
host all analyst all oauth ${issuer.ruleOptions} map=sso
host all bob all oauth ${issuer.ruleOptions} token=password
host all all all ldap ldapserver=127.0.0.1 ldapport=${directory.port} ldaptls=1 \\
  ldapbasedn="${BASE}" ldapbinddn="${SEARCHER.dn}"
`,
  );
  writeFileSync(ident, 'sso /^.*@example\\.org$ analyst\n');
  return {
    directory,
    issuer,
    settings: {
      tls: { providerCa: directory.caFile },
      proxy: { ldapPasswordFile: directory.passwordFile, providerTimeoutMs: 30_000 },
    },
    command: ['config', 'access', 'set', hba, '--maps', ident],
  };
}
