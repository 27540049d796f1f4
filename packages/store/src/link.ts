// The IPC transport between a supervisor and its child processes, and the messages with which a child accesses the
// store.

import type { ClusterState, CompareAndSwapResult, MemberReport, VersionedState } from '@understudy/core/cluster';

/** One end of an ordered, bidirectional channel for structured-clone values between two processes on one machine. */
export interface IpcLink {
  /**
   * Sends a message. The message is buffered in memory until it can leave this process, and `onSent` is called once it
   * has left. If the link is closed, `onSent` is never called.
   */
  send(message: unknown, onSent?: () => void): void;
  onMessage(listener: (message: unknown) => void): void;
  onClose(listener: () => void): void;
}

/** A request from an agent to the store. */
export type StoreRequest =
  | { readonly kind: 'read'; readonly id: number }
  | { readonly kind: 'change'; readonly id: number; readonly expectedRevision: number; readonly next: ClusterState }
  | { readonly kind: 'report'; readonly id: number; readonly report: MemberReport };

/** A response or an update from the store to an agent. */
export type MessageFromStore =
  | { readonly kind: 'answer'; readonly id: number; readonly value: VersionedState | CompareAndSwapResult | null }
  | { readonly kind: 'error'; readonly id: number; readonly message: string }
  | { readonly kind: 'state'; readonly now: VersionedState }
  | { readonly kind: 'report'; readonly report: MemberReport };

/** A message tagged with the name of its channel, so that several channels can be multiplexed over one link. */
export interface ChannelEnvelope {
  readonly channel: string;
  readonly body: unknown;
}

/** Returns a named channel on a link. The channel receives only the messages that were sent under its name. */
export function openChannel(link: IpcLink, name: string): IpcLink {
  return {
    send: (body, onSent) => link.send({ channel: name, body } satisfies ChannelEnvelope, onSent),
    onMessage: listener =>
      link.onMessage(message => {
        const envelope = message as Partial<ChannelEnvelope>;
        if (envelope.channel === name) listener(envelope.body);
      }),
    onClose: listener => link.onClose(listener),
  };
}
