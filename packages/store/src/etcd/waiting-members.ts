// Members announce themselves in etcd while another one imports their cluster's data. That one can then tell, before
// the cutover, whether the cluster would start, and can ask them about their installations.

import { pollUntil } from '@understudy/os';
import { type EtcdGateway, withGateway } from './gateway.ts';
import type { EtcdStoreOptions } from './store.ts';
import { decodeEtcdValue, type EtcdKeyValue, encodeEtcdValue, fromBase64, prefixRangeEnd, toBase64 } from './values.ts';

/** An announcement expires after this time, so the member repeats it. */
const TTL_SECONDS = 5;
const ANSWER_TIMEOUT_SECONDS = 30;
const POLL_MS = 100;

/**
 * Announces a member with its major version of PostgreSQL. Returns the versions of all announced members by name, or
 * null if etcd has a cluster. Throws `EtcdError`, also if etcd takes no writes.
 */
export async function announceWaitingMember(
  options: EtcdStoreOptions,
  name: string,
  major: number,
): Promise<ReadonlyMap<string, unknown> | null> {
  const prefix = `${options.prefix}waiting/`;
  return await withGateway(options, async gateway => {
    if ((await readRange(gateway, { key: toBase64(`${options.prefix}state`) })).length > 0) return null;
    const { ID: lease } = await gateway.call<{ ID: string }>('lease/grant', { TTL: String(TTL_SECONDS) });
    const value = encodeEtcdValue({ stamp: { by: lease, n: 0 }, content: major });
    await gateway.call('kv/put', { key: toBase64(prefix + name), value, lease });
    return await readPrefix(gateway, prefix);
  });
}

/**
 * Asks the named members a question, which must fit into one value of etcd. Returns the answers that have arrived
 * within `ANSWER_TIMEOUT_SECONDS`, by name. Throws `EtcdError`.
 */
export async function askWaitingMembers(
  options: EtcdStoreOptions,
  names: readonly string[],
  question: unknown,
  signal: AbortSignal,
): Promise<ReadonlyMap<string, unknown>> {
  return await withGateway(options, async gateway => {
    const { ID: lease } = await gateway.call<{ ID: string }>('lease/grant', { TTL: String(ANSWER_TIMEOUT_SECONDS) });
    const value = encodeEtcdValue({ stamp: { by: lease, n: 0 }, content: question });
    await gateway.call('kv/put', { key: toBase64(questionKey(options)), value, lease });
    const answers = new Map<string, unknown>();
    const collect = async (): Promise<true | null> => {
      for (const [name, answer] of await readPrefix(gateway, answersPrefix(options, lease))) answers.set(name, answer);
      return names.every(name => answers.has(name)) || null;
    };
    await pollUntil(collect, { intervalMs: POLL_MS, timeoutMs: 1000 * ANSWER_TIMEOUT_SECONDS, signal });
    return answers;
  });
}

/** Returns a function for a waiting member to call regularly. It answers each question once, and throws `EtcdError`. */
export function createQuestionResponder(
  name: string,
  answer: (question: unknown) => Promise<unknown>,
): (options: EtcdStoreOptions) => Promise<void> {
  let lastLease: string | undefined;
  return options =>
    withGateway(options, async gateway => {
      const [entry] = await readRange(gateway, { key: toBase64(questionKey(options)) });
      const { stamp, content } = entry ? decodeEtcdValue(entry.value ?? '') : { stamp: null, content: null };
      if (!stamp || stamp.by === lastLease) return;
      const lease = (lastLease = stamp.by);
      const value = encodeEtcdValue({ stamp, content: await answer(content) });
      await gateway.call('kv/put', { key: toBase64(answersPrefix(options, lease) + name), value, lease });
    });
}

const questionKey = ({ prefix }: EtcdStoreOptions): string => `${prefix}waiting-question`;
const answersPrefix = ({ prefix }: EtcdStoreOptions, lease: string): string => `${prefix}waiting-answers/${lease}/`;

const readRange = async (gateway: EtcdGateway, range: object): Promise<readonly EtcdKeyValue[]> =>
  (await gateway.call<{ kvs?: readonly EtcdKeyValue[] }>('kv/range', range)).kvs ?? [];

/** Returns the contents by the rest of their keys. */
async function readPrefix(gateway: EtcdGateway, prefix: string): Promise<ReadonlyMap<string, unknown>> {
  const entries = await readRange(gateway, { key: toBase64(prefix), range_end: toBase64(prefixRangeEnd(prefix)) });
  return new Map(
    entries.map(each => [fromBase64(each.key).slice(prefix.length), decodeEtcdValue(each.value ?? '').content]),
  );
}
