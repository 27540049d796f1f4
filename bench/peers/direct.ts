// The baseline peer: each client connects directly to the primary.

import type { Peer, PeerSetting } from './peer.ts';

export function startDirect(setting: PeerSetting): Promise<Peer> {
  return Promise.resolve({
    name: 'direct',
    version: '',
    endpoint: () => setting.primary,
    pids: () => [],
    stop: () => Promise.resolve(),
  });
}
