// Maps each peer's name to the function that starts it.

import { startBareRelay } from './bare-relay.ts';
import { startDirect } from './direct.ts';
import { startHaproxy } from './haproxy.ts';
import { startOdyssey } from './odyssey.ts';
import { startOther } from './other.ts';
import type { PeerName, StartPeer } from './peer.ts';
import { startPgbouncer } from './pgbouncer.ts';
import { startPgcat } from './pgcat.ts';
import { startPgpool } from './pgpool.ts';
import { startUnderstudy } from './understudy.ts';

export const PEER_STARTERS: Readonly<Record<PeerName, StartPeer>> = {
  direct: startDirect,
  understudy: startUnderstudy,
  other: startOther,
  relay: startBareRelay,
  pgbouncer: startPgbouncer,
  pgpool: startPgpool,
  haproxy: startHaproxy,
  odyssey: startOdyssey,
  pgcat: startPgcat,
};
