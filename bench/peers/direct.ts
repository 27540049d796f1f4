// The baseline peer: each client connects directly to the primary.

import type { Peer, PeerConfig } from './peer.ts';

export function startDirect(setting: PeerConfig): Promise<Peer> {
  return Promise.resolve({
    name: 'direct',
    version: '',
    endpoint: () => setting.primary,
    pids: () => [],
    stop: () => Promise.resolve(),
  });
}
