// Translates the cluster's access rules into a block of a member's pg_hba.conf. The block must hold for clients that
// connect directly, and must admit the routers, which have checked the rules already and log in as the client's role.
//
// With TLS between the machines, a router is recognized by its machine's certificate. Without TLS, it is recognized by
// connecting from the member's own machine.

import { createHash } from 'node:crypto';
import { type AccessName, type AccessRule, type ClusterAccess, rejectsEverywhere } from '@understudy/core/cluster';
import { withManagedBlock, withoutManagedBlock } from './managed-block.ts';
import { parseAccessRules } from './parse-access-rules.ts';

const BLOCK_NAME = 'Access rules of the cluster';
const BLOCK_HEADER = new RegExp(`^# >>> ${BLOCK_NAME}: version (\\d+), other lines (\\w+)`, 'm');
/** The translation cannot be reversed, so the block carries the operator's text too. */
const ORIGINAL_PREFIX = '# For standby clusters: ';
const EVERY_LOGIN = 'all,replication  all';

/** Returns the lines for a member. They match every TCP connection, so no later `host` line has an effect. */
function renderMemberRules(rules: readonly AccessRule[], hasMachineTls: boolean): readonly string[] {
  // With `md5`, PostgreSQL still uses SCRAM for a role that has a SCRAM verifier.
  const password = rules.some(({ method }) => method === 'md5') ? 'md5' : 'scram-sha-256';
  if (hasMachineTls)
    return [
      ...rules.flatMap(rule => renderWithMachineTls(rule, password)),
      `hostssl  ${EVERY_LOGIN}  all  ${password} clientcert=verify-ca`,
      `host  ${EVERY_LOGIN}  all  reject`,
    ];
  return [
    // Only root and the server's own account can reach the Unix socket. They can read the data files anyway.
    ...rules.filter(({ method }) => method === 'cert').map(rule => `local  ${formatLogins(rule)}  trust`),
    `local  ${EVERY_LOGIN}  ${password}`,
    ...rules
      .filter(rule => rejectsEverywhere(rule) || rule.method === 'md5' || rule.method === 'scram-sha-256')
      .map(rule => `host  ${formatLogins(rule)}  samehost  ${rule.method === 'reject' ? 'reject' : password}`),
    // A member does not know the authority of the clients' certificates, so it rejects those clients.
    ...rules.map(
      rule =>
        `${rule.type}  ${formatLogins(rule)}  ${rule.address}  ${rule.clientCert === null ? rule.method : 'reject'}`,
    ),
    `host  ${EVERY_LOGIN}  all  reject`,
  ];
}

/** As without access rules, only the member's own machine may connect without TLS. */
function renderWithMachineTls(rule: AccessRule, password: string): readonly string[] {
  const { type, address, method, clientCert } = rule;
  const line = (lineType: string, from: string, how: string): string =>
    `${lineType}  ${formatLogins(rule)}  ${from}  ${how}`;
  const forRouters = (from: string, how: string): string => line('hostssl', from, `${how} clientcert=verify-ca`);
  if (rejectsEverywhere(rule)) return [line(type, address, method)];
  if (method === 'reject')
    return [...(type === 'hostnossl' ? [] : [forRouters(address, password)]), line(type, address, method)];
  // The router has no password of such a client. The machine's certificate takes the place of the client's.
  if (method === 'cert') return [forRouters('all', 'trust')];
  return [
    ...(type !== 'hostssl' && address === 'all' ? [line('hostnossl', 'samehost', method)] : []),
    ...(type === 'hostnossl' ? [] : [clientCert ? forRouters(address, method) : line('hostssl', address, method)]),
    // Otherwise a later rule for the router's address could ask it for SCRAM.
    ...(method === 'md5' ? [forRouters('all', method)] : []),
  ];
}

function formatLogins({ databases, roles }: AccessRule): string {
  const format = (entry: AccessName): string =>
    entry.kind === 'name' ? `"${entry.name}"` : entry.kind === 'group' ? `+"${entry.name}"` : entry.kind;
  return `${databases.map(format).join(',')}  ${roles.map(format).join(',')}`;
}

/** Returns the text of pg_hba.conf with the block at its top, or without it if there are no rules. */
export function withAccessBlock(hba: string, { version, text }: ClusterAccess, hasMachineTls: boolean): string {
  if (text === null) return withoutAccessBlock(hba);
  const [, writtenVersion, digest] = BLOCK_HEADER.exec(hba) ?? [];
  const otherLines = Number(writtenVersion) === version ? digest : digestOtherLines(hba);
  const header = `version ${version}, other lines ${otherLines}. Change them with \`understudy config access set\``;
  const lines = [
    ...renderMemberRules(parseAccessRules(text), hasMachineTls),
    `${ORIGINAL_PREFIX}${Buffer.from(text).toString('base64')}`,
  ];
  return withManagedBlock(hba, header, lines, BLOCK_NAME);
}

/** Returns the rules from which the block was written, or null if the file does not have them. */
export function findOriginalRules(hba: string): string | null {
  const line = hba.split('\n').find(each => each.startsWith(ORIGINAL_PREFIX));
  return line === undefined ? null : Buffer.from(line.slice(ORIGINAL_PREFIX.length), 'base64').toString();
}

export function withoutAccessBlock(hba: string): string {
  return withoutManagedBlock(hba, BLOCK_NAME);
}

/** Returns a digest of the rules that are in none of Understudy's blocks. Comments and spacing do not count. */
export function digestOtherLines(hba: string): string {
  const lines = withoutManagedBlock(withoutAccessBlock(hba))
    .split('\n')
    .map(line => line.replace(/#.*/, '').trim().replace(/\s+/g, ' '))
    .filter(line => line !== '');
  return createHash('sha256').update(lines.join('\n')).digest('hex').slice(0, 12);
}

/** True if the file's other rules have changed since the block's version was first written. */
export function hasIgnoredEdits(hba: string): boolean {
  const digest = BLOCK_HEADER.exec(hba)?.[2];
  return digest !== undefined && digest !== digestOtherLines(hba);
}
