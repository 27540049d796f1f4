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
import { managedHbaLines } from './settings-files.ts';
import type { ServerSpec } from './spec.ts';

const BLOCK_COMMENT = 'its own roles; `understudy cluster release` takes these lines out';
const IDENT_MAP = 'understudy';

/**
 * Returns the text of pg_hba.conf with the rules for Understudy's roles at the top, so that the remaining rules affect
 * only other roles. On a server that Understudy adopted rather than created, Understudy's rules also cover the
 * administrators' superuser role, because the existing file may not let that role log in through a router.
 */
export function withManagedHbaRules(
  hba: string,
  { settings, credentials }: Pick<ServerSpec, 'settings' | 'credentials'>,
): string {
  const isAdopted = settings.adopted !== null;
  // A clone of an adopted server inherits that server's rules, so it needs the superuser rule too.
  const needsSuperuserRule = isAdopted || hba.includes(`${ROUTER_ROLE},${credentials.superuserRole} `);
  const replicationAuth = settings.tlsDirectory === null ? 'password' : 'certificate';
  const rules = [
    // Peer authentication is safe, because the operating-system account that runs PostgreSQL can read the data files
    // anyway. Adopted servers do not get this rule, because other users can reach their socket directories.
    ...(isAdopted ? [] : [`local  all  ${AGENT_ROLE},${REPLICATION_ROLE}  peer map=${IDENT_MAP}`]),
    ...managedHbaLines({
      replicationAuth,
      roles: [REPLICATION_ROLE, AGENT_ROLE, ROUTER_ROLE, ...(needsSuperuserRule ? [credentials.superuserRole] : [])],
    }),
  ];
  return withManagedBlock(hba, 'front', BLOCK_COMMENT, rules);
}

/**
 * Restores Understudy's rules in pg_hba.conf and pg_ident.conf if they were changed. They take effect at the next start
 * or reload.
 */
export async function reconcileHbaRules(spec: ServerSpec): Promise<'changed' | 'same'> {
  const { account, paths, settings } = spec;
  // An agent that runs as root connects as root; see createPeerAuthSocket.
  const osUsers = account === null ? [userInfo().username] : [account.name, 'root'];
  const identLines = osUsers.flatMap(user =>
    [AGENT_ROLE, REPLICATION_ROLE].map(role => `${IDENT_MAP}  ${user}  ${role}`),
  );
  const changed = [
    await updateFile(account, paths.hbaFile, text => withManagedHbaRules(text, spec)),
    settings.adopted === null &&
      (await updateFile(account, join(paths.dataDirectory, 'pg_ident.conf'), text =>
        withManagedBlock(text, 'front', BLOCK_COMMENT, identLines),
      )),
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
