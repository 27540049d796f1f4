// Sets up etcd's own access control for an etcd that serves only one cluster. Members log in as etcd's `root`. Proxies
// log in as a user that may read the cluster's keys, and write only the messages of routers.

import { createHmac } from 'node:crypto';
import { UnderstudyError } from '@understudy/core/cluster';
import { EtcdError, type EtcdGateway } from './gateway.ts';
import { prefixRangeEnd, toBase64 } from './values.ts';

export const ETCD_ROOT_USER = 'root';
export const ETCD_PROXY_USER = 'proxy';

/** The keys below the cluster's prefix that a proxy writes: its reports, its answers to members, and its events. */
const PROXY_KEY_PREFIXES = ['notices/routers/', 'notices/heartbeats/', 'news/'];

/** The password is derived, so that a member needs only root's. */
export function deriveEtcdProxyPassword(rootPassword: string): string {
  return createHmac('sha256', rootPassword).update(ETCD_PROXY_USER).digest('hex');
}

/**
 * Creates the users and roles that are missing, and turns authentication on. Several members may do so at once, and the
 * next call completes an interrupted one. Throws `EtcdError`, or `etcd-shared` before any change.
 */
export async function ensureEtcdRoles(gateway: EtcdGateway, prefix: string, rootPassword: string): Promise<void> {
  const ignoreExisting = (error: unknown): void => {
    if (!(error instanceof EtcdError && error.message.includes('already exists'))) throw error;
  };
  const passwords = { [ETCD_ROOT_USER]: rootPassword, [ETCD_PROXY_USER]: deriveEtcdProxyPassword(rootPassword) };
  const { users = [] } = await gateway.call<{ users?: string[] }>('auth/user/list', {});
  // Keys that arrive after the setup, such as those of a second cluster, must not keep a member from starting.
  if (!gateway.hasLoggedIn || !users.includes(ETCD_PROXY_USER)) {
    const key = await findForeignKey(gateway, prefix);
    if (key !== null) throw new UnderstudyError('etcd-shared', { key });
  }
  for (const [name, password] of Object.entries(passwords)) {
    if (!users.includes(name)) {
      await gateway.call('auth/role/add', { name }).catch(ignoreExisting);
      await gateway.call('auth/user/add', { name, password }).catch(ignoreExisting);
    }
    await gateway.call('auth/user/grant', { user: name, role: name });
  }
  // Even a repeated grant makes etcd refuse the requests that are in flight.
  const { perm = [] } = await gateway.call<{ perm?: { key: string }[] }>('auth/role/get', { role: ETCD_PROXY_USER });
  for (const key of [prefix, ...PROXY_KEY_PREFIXES.map(name => prefix + name)])
    if (!perm.some(granted => granted.key === toBase64(key)))
      await gateway.call('auth/role/grant', {
        name: ETCD_PROXY_USER,
        perm: {
          permType: key === prefix ? 'READ' : 'WRITE',
          key: toBase64(key),
          range_end: toBase64(prefixRangeEnd(key)),
        },
      });
  await gateway.call('auth/enable', {});
}

/** Returns any key outside the cluster's prefix. As the end of a range, a zero byte means "no limit". */
async function findForeignKey(gateway: EtcdGateway, prefix: string): Promise<string | null> {
  const findIn = async (from: string, to: string): Promise<string | null> => {
    const range = { key: toBase64(from), range_end: toBase64(to), limit: 1, keys_only: true };
    const { kvs: [first] = [] } = await gateway.call<{ kvs?: { key: string }[] }>('kv/range', range);
    return first ? Buffer.from(first.key, 'base64').toString() : null;
  };
  return (await findIn('\0', prefix)) ?? (await findIn(prefixRangeEnd(prefix), '\0')) ?? (await gateway.findV2Key());
}
