// Members announce themselves in etcd while another one imports their cluster's data. That one can then tell, before
// the cutover, whether the cluster would start.

import { EtcdGateway } from './gateway.ts';
import type { EtcdStoreOptions } from './store.ts';
import { decodeEtcdValue, type EtcdKeyValue, encodeEtcdValue, fromBase64, prefixRangeEnd, toBase64 } from './values.ts';

/** An announcement expires after this time, so the member repeats it. */
const TTL_SECONDS = 5;

/**
 * Announces a member with its major version of PostgreSQL. Returns the versions of all announced members by name, or
 * null if etcd has a cluster. Throws `EtcdError`, also if etcd takes no writes.
 */
export async function announceWaitingMember(
  options: EtcdStoreOptions,
  name: string,
  major: number,
): Promise<ReadonlyMap<string, unknown> | null> {
  const gateway = new EtcdGateway(options);
  const prefix = `${options.prefix}waiting/`;
  const read = async (range: object): Promise<readonly EtcdKeyValue[]> =>
    (await gateway.call<{ kvs?: readonly EtcdKeyValue[] }>('kv/range', range)).kvs ?? [];
  try {
    if ((await read({ key: toBase64(`${options.prefix}state`) })).length > 0) return null;
    const { ID: lease } = await gateway.call<{ ID: string }>('lease/grant', { TTL: String(TTL_SECONDS) });
    const value = encodeEtcdValue({ stamp: { by: lease, n: 0 }, content: major });
    await gateway.call('kv/put', { key: toBase64(prefix + name), value, lease });
    const members = await read({ key: toBase64(prefix), range_end: toBase64(prefixRangeEnd(prefix)) });
    return new Map(
      members.map(each => [fromBase64(each.key).slice(prefix.length), decodeEtcdValue(each.value ?? '').content]),
    );
  } finally {
    gateway.close();
  }
}
