// Keeps reads away from the local replica while its cache is cold, and before it stops. The member's `withoutReads` in
// the cluster state tells the routers. When it is cleared, their slow start raises the replica's share gradually.

import { formatBytes, isStopping, type MemberId, type MemberSpec } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import { AGENT_DATABASE, withConnection } from '@understudy/postgres/client';
import { warmCache } from '@understudy/postgres/instance';
import type { MemberStatus } from '../api/types.ts';
import type { ConnectionUrls } from './connection-urls.ts';
import type { OperationContext } from './context.ts';

const POLL_MS = 200;
const WARMING_TIMEOUT_MS = 30_000;
const LIST_TRANSACTIONS = `SELECT pid FROM pg_stat_activity
  WHERE backend_type = 'client backend' AND xact_start IS NOT NULL AND datname <> '${AGENT_DATABASE}'`;

const isRunningReplica = ({ role, state }: MemberStatus): boolean => role === 'replica' && state === 'running';

export class ReadAdmission {
  readonly #context: OperationContext;
  readonly #urls: ConnectionUrls;
  #isStopping = false;

  constructor(context: OperationContext, urls: ConnectionUrls) {
    this.#context = context;
    this.#urls = urls;
  }

  /** Waits for the member's server, warms its cache with up to `maxBytes`, and admits reads even if warming fails. */
  async warmAndAdmit(id: MemberId, maxBytes: number, signal: AbortSignal, log: (text: string) => void): Promise<void> {
    const isPending = (): boolean =>
      !signal.aborted && !this.#isStopping && this.#context.state.members[id]?.withoutReads === 'warming';
    while (isPending() && this.#find(id)?.state !== 'running') await sleep(POLL_MS, signal);
    const [member, primary] = [this.#find(id), this.#urls.primaryEndpoint()];
    if (isPending() && member?.role === 'replica' && primary !== null) {
      // The cache of a replica reflects the reads, and that of the primary mostly the writes.
      const peer = this.#context.status.members.find(m => isRunningReplica(m) && !m.catchingUp && !m.applyDelayMs);
      await warmCache(
        { primary, model: peer ? this.#urls.memberEndpoint(peer) : primary, target: this.#urls.memberEndpoint(member) },
        maxBytes,
        { timeoutMs: WARMING_TIMEOUT_MS, signal },
      ).then(
        bytes => log(`${id} has warmed its cache with ${formatBytes(bytes)}.`),
        (error: Error) => log(`${id} takes reads before its cache is warm: ${error.message}`),
      );
    }
    // The status already reports a store that fails.
    while (isPending()) await Promise.allSettled([this.#set(id, undefined), sleep(POLL_MS, signal)]);
  }

  /** Marks the member as stopping, which ends new reads, and waits for the open ones. Rejects after `timeoutMs`. */
  async drain(id: MemberId, timeoutMs: number): Promise<void> {
    const member = this.#find(id);
    await this.markStopping(id);
    if (member === undefined || !isRunningReplica(member)) return;
    await withConnection(this.#urls.memberEndpoint(member), { timeoutMs }, async connection => {
      do await sleep(POLL_MS);
      while ((await connection.queryRows(LIST_TRANSACTIONS)).length > 0);
    });
  }

  markStopping(id: MemberId): Promise<void> {
    this.#isStopping = true;
    return this.#set(id, 'stopping');
  }

  /** Removes the mark of an earlier stop, which returns if the store is recovered from a copy. Never rejects. */
  async removeOutdatedMark(id: MemberId): Promise<void> {
    if (isStopping(this.#context.state.members[id])) await this.#set(id, undefined).catch(() => undefined);
  }

  #find(id: MemberId): MemberStatus | undefined {
    return this.#context.status.members.find(member => member.id === id);
  }

  #set(id: MemberId, withoutReads: MemberSpec['withoutReads']): Promise<void> {
    return this.#context.updateState(
      state => {
        const spec = state.members[id];
        const isOverruled = this.#isStopping && withoutReads !== 'stopping';
        if (!spec || spec.withoutReads === withoutReads || isOverruled) return state;
        return { ...state, members: { ...state.members, [id]: { ...spec, withoutReads } } };
      },
      `${id} ${withoutReads === undefined ? 'takes reads' : `is ${withoutReads}`}.`,
    );
  }
}
