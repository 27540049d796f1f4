// Understudy's proxy as a benchmark peer, as `understudy up` starts it.

import type { Peer, PeerConfig } from './peer.ts';

export function startUnderstudy(setting: PeerConfig): Promise<Peer> {
  return Promise.resolve({
    name: 'understudy',
    version: 'this checkout',
    endpoint: () => setting.router,
    pids: () => [setting.routerPid],
    stop: () => Promise.resolve(),
  });
}
