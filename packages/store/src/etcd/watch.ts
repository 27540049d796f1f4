// Opens an etcd watch on a key prefix and decodes its events.

import type { EtcdGateway, EtcdStream } from './gateway.ts';
import { type EtcdKeyValue, prefixRangeEnd, toBase64 } from './values.ts';

/** A put or a delete of one key. */
export interface EtcdKeyEvent {
  readonly keyValue: EtcdKeyValue;
  readonly deleted: boolean;
}

export interface EtcdWatchHandlers {
  /** Receives events in revision order. All changes up to `revision` have then been delivered. */
  onEvents(events: readonly EtcdKeyEvent[], revision: number): void;
  /**
   * Called once when the watch ends. If `compacted` is true, etcd no longer has the requested revisions, and all keys
   * must be read again.
   */
  onEnd(error: Error, compacted: boolean): void;
}

interface WatchResponseLine {
  readonly result?: {
    readonly created?: boolean;
    readonly canceled?: boolean;
    readonly cancel_reason?: string;
    readonly compact_revision?: string;
    readonly events?: readonly { readonly type?: 'PUT' | 'DELETE'; readonly kv: EtcdKeyValue }[];
  };
  readonly error?: { readonly message?: string };
}

/**
 * Watches all keys with the prefix through one etcd node, starting at `fromRevision`, until the watch fails or is
 * closed. The watch fails if etcd does not confirm it within `createTimeoutMs`.
 */
export async function watchPrefix(
  gateway: EtcdGateway,
  prefix: string,
  fromRevision: number,
  createTimeoutMs: number,
  handlers: EtcdWatchHandlers,
): Promise<EtcdStream> {
  let compacted = false;
  let timer: NodeJS.Timeout | undefined;
  const request = {
    create_request: {
      key: toBase64(prefix),
      range_end: toBase64(prefixRangeEnd(prefix)),
      start_revision: String(fromRevision),
    },
  };
  const stream: EtcdStream = await gateway.stream('watch', request, {
    onLine: line => {
      const { result, error } = line as WatchResponseLine;
      if (error || !result) return stream.close(new Error(error?.message ?? 'a line of a watch that says nothing'));
      if (result.created) clearTimeout(timer);
      if (result.canceled) {
        compacted = result.compact_revision !== undefined && Number(result.compact_revision) > 0;
        return stream.close(new Error(result.cancel_reason || 'etcd canceled the watch'));
      }
      const events = (result.events ?? []).map(({ type, kv }) => ({ keyValue: kv, deleted: type === 'DELETE' }));
      // Take the revision from the events. The revision in the response header may be ahead of events that have not
      // been delivered yet.
      const revision = Math.max(0, ...events.map(({ keyValue }) => Number(keyValue.mod_revision ?? 0)));
      if (events.length > 0) handlers.onEvents(events, revision);
    },
    onEnd: error => {
      clearTimeout(timer);
      handlers.onEnd(error, compacted);
    },
  });
  timer = setTimeout(
    () => stream.close(new Error(`the watch was not there within ${createTimeoutMs} ms`)),
    createTimeoutMs,
  );
  return stream;
}
