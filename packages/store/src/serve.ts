// The server side of store access over IPC. `RemoteStore` is the other end.

import {
  createUnreadableReport,
  type MemberId,
  type MemberReport,
  type Store,
  type StoreListener,
  type VersionedState,
} from '@understudy/core/cluster';
import type { IpcLink, MessageFromStore, StoreRequest } from './link.ts';

/**
 * Serves the store to the process at the other end of the link. If that is a member's agent, its reports go to
 * `member.onReport`, and are not sent back. Returns a function that stops forwarding updates.
 */
export function serveStore(
  store: Store,
  link: IpcLink,
  member?: { readonly id: MemberId; readonly onReport: (report: MemberReport) => void },
): () => void {
  const send = (message: MessageFromStore): void => link.send(message);
  const forwarder = new UpdateForwarder(link);
  const stopWatching = store.watch({
    onState: state => forwarder.onState(state),
    onReport: report => {
      if (report.id !== member?.id) forwarder.onReport(report);
    },
    // Only agents count on leases. A router continues as it does when an agent is silent.
    onUnreadableReport: id => {
      if (member && id !== member.id) forwarder.onReport(createUnreadableReport(id));
    },
  });
  link.onMessage(message => {
    const request = message as StoreRequest;
    if (request.kind === 'report') member?.onReport(request.report);
    handleRequest(store, request).then(
      value => send({ kind: 'answer', id: request.id, value }),
      (error: Error) => send({ kind: 'error', id: request.id, message: error.message }),
    );
  });
  link.onClose(stopWatching);
  return stopWatching;
}

/**
 * Forwards updates to the other process, with one batch in flight at a time. If that process stops reading, because it
 * is suspended or too busy, only the latest state and the latest report of each member are buffered.
 */
class UpdateForwarder implements StoreListener {
  readonly #link: IpcLink;
  readonly #reports = new Map<MemberId, MemberReport>();
  #state: VersionedState | null = null;
  #messagesInFlight = 0;

  constructor(link: IpcLink) {
    this.#link = link;
  }

  onState(versioned: VersionedState): void {
    this.#state = versioned;
    this.#flush();
  }

  onReport(report: MemberReport): void {
    this.#reports.set(report.id, report);
    this.#flush();
  }

  #flush(): void {
    if (this.#messagesInFlight > 0) return;
    const updates: MessageFromStore[] = this.#state ? [{ kind: 'state', now: this.#state }] : [];
    for (const report of this.#reports.values()) updates.push({ kind: 'report', report });
    this.#state = null;
    this.#reports.clear();
    this.#messagesInFlight = updates.length;
    for (const message of updates) this.#link.send(message, () => this.#onSent());
  }

  #onSent(): void {
    this.#messagesInFlight -= 1;
    this.#flush();
  }
}

async function handleRequest(
  store: Store,
  request: StoreRequest,
): Promise<Extract<MessageFromStore, { kind: 'answer' }>['value']> {
  switch (request.kind) {
    case 'read':
      return store.read();
    case 'change':
      return store.compareAndSwap(request.expectedRevision, request.next);
    case 'report':
      await store.publishReport(request.report);
      return null;
    default:
      return request satisfies never;
  }
}
