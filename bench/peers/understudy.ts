// Understudy's proxy as a benchmark peer, as `understudy up` starts it.

import type { Peer, PeerSetting } from './peer.ts';

export function startUnderstudy(setting: PeerSetting): Promise<Peer> {
  return Promise.resolve({
    name: 'understudy',
    version: 'this checkout',
    endpoint: () => setting.router,
    pids: () => [setting.routerPid],
    stop: () => Promise.resolve(),
  });
}
