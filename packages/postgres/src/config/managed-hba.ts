// Maintains the lines that Understudy needs in pg_hba.conf and pg_ident.conf, and restores them if an administrator
// overwrites those files.

import { userInfo } from 'node:os';
import { join } from 'node:path';
import { ROUTER_ROLE } from '@understudy/core/cluster';
import { exists, type OsAccount, writeFileAtomically } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import { AGENT_ROLE } from '../client/credentials.ts';
import { withManagedBlock } from './managed-block.ts';
import { rewriteFileAtomically } from './rewrite-file.ts';
import { REPLICATION_ROLE } from './settings.ts';
import type { ServerSpec } from './spec.ts';

const BLOCK_COMMENT = 'its own roles';
const IDENT_MAP = 'understudy';
const CRON_COMMENT = "# for pg_cron's jobs; safe only while no other account can reach the socket";

/**
 * Returns the rule with which pg_cron logs in as any role. Before PostgreSQL 16, a map cannot name all roles. Only the
 * permissions of the socket and its directory then keep other accounts out.
 */
const renderCronRule = (major: number): string =>
  `local  all  all  ${major >= 16 ? `peer map=${IDENT_MAP}` : 'trust'}  ${CRON_COMMENT}`;

/**
 * Returns the text of pg_hba.conf with the rules for Understudy's roles at the top, so that the remaining rules affect
 * only other roles. The rule for pg_cron stays as it is, unless `cronRules` is given.
 */
export function withManagedHbaRules(
  hba: string,
  { settings }: Pick<ServerSpec, 'settings'>,
  cronRules: readonly string[] = hba.split('\n').filter(line => line.endsWith(CRON_COMMENT)),
): string {
  const otherRoles = [AGENT_ROLE, ROUTER_ROLE];
  const allRoles = [REPLICATION_ROLE, ...otherRoles];
  const line = (kind: 'host' | 'hostssl', roles: readonly string[], address: string, method: string): string =>
    `${kind}  all,replication  ${roles.join(',')}  ${address}  ${method}`;
  const tlsRules = [
    line('hostssl', [REPLICATION_ROLE], 'all', 'scram-sha-256 clientcert=verify-ca'),
    line('host', [REPLICATION_ROLE], 'all', 'reject'),
    line('host', otherRoles, 'samehost', 'scram-sha-256'),
    line('hostssl', otherRoles, 'all', 'scram-sha-256'),
  ];
  return withManagedBlock(hba, BLOCK_COMMENT, [
    // Peer authentication is safe, because the operating-system account that runs PostgreSQL can read the data files
    // anyway.
    `local  all  ${AGENT_ROLE},${REPLICATION_ROLE}  peer map=${IDENT_MAP}`,
    `local  all  ${allRoles.join(',')}  scram-sha-256`,
    ...(settings.tlsDirectory === null ? [line('host', allRoles, 'all', 'scram-sha-256')] : tlsRules),
    ...cronRules,
  ]);
}

/**
 * Restores Understudy's rules in pg_hba.conf and pg_ident.conf if they were changed. They take effect at the next start
 * or reload.
 */
export async function reconcileHbaRules(spec: ServerSpec): Promise<'changed' | 'same'> {
  const { account, paths } = spec;
  // An agent that runs as root connects as root.
  const osUsers = account === null ? [userInfo().username] : [account.name, 'root'];
  const { major } = spec.provider.version;
  const runsCronJobs = await exists(paths.cronDirectory);
  const cronRules = runsCronJobs ? [renderCronRule(major)] : [];
  const identLines = osUsers.flatMap(user =>
    [AGENT_ROLE, REPLICATION_ROLE].map(role => `${IDENT_MAP}  ${user}  ${role}`),
  );
  // The rule for pg_cron also matches a proxy, which may run as root, when it logs in for a client with a certificate.
  if (runsCronJobs && major >= 16)
    for (const user of new Set([...osUsers, 'root'])) identLines.push(`${IDENT_MAP}  ${user}  all`);
  const changed = [
    await updateFile(account, paths.hbaFile, text => withManagedHbaRules(text, spec, cronRules)),
    await updateFile(account, join(paths.dataDirectory, 'pg_ident.conf'), text =>
      withManagedBlock(text, BLOCK_COMMENT, identLines),
    ),
  ];
  return changed.includes(true) ? 'changed' : 'same';
}

async function updateFile(
  account: OsAccount | null,
  path: string,
  transform: (text: string) => string,
): Promise<boolean> {
  const text = (await exists(path)) ? await readFile(path, 'utf8') : null;
  const wanted = transform(text ?? '');
  if (text === null) await writeFileAtomically(account, path, wanted);
  else if (wanted !== text) await rewriteFileAtomically(path, wanted);
  return wanted !== text;
}
