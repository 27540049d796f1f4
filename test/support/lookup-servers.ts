// Stands in for a router's `LookupServers` where a component is used without a router.

import type { LookupServers, ServerAddress } from '@understudy/router';

/** Lookups try these addresses in order, and take each for the primary. */
export function fixedLookupServers(getAddresses: () => readonly ServerAddress[]): LookupServers {
  const list = () =>
    getAddresses().map(address => ({ ...address, id: address.host, timeline: 1, weight: 1, zone: null }));
  return {
    usesPrimary: true,
    get addresses() {
      return list();
    },
    mark: () => ({ probeId: 0, floor: null }),
    async *list() {
      yield* list().map(server => ({ server, isFresh: true, hasReached: () => true }));
    },
    waitUntilDecided: () => Promise.resolve(),
    onAvoided: () => () => undefined,
    unlessAvoided: (_, work) => work,
  };
}
