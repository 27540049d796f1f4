import { expect, it } from 'vitest';
import { reconnectIdleListeningSession } from '../../src/frontend/listen.ts';
import type { RequestWaiter } from '../../src/frontend/request-waiter.ts';
import type { SessionComponents } from '../../src/frontend/session-components.ts';

it.each([
  { hasEnded: false, connections: 1 },
  { hasEnded: true, connections: 0 },
])('a listening session requests $connections connections when hasEnded is $hasEnded', ({ hasEnded, connections }) => {
  let requested = 0;
  const parts = {
    context: { topologyTracker: { topology: { primary: { kind: 'open' } } } },
    state: { pins: { channels: new Set(['news']) } },
    backends: { primary: null, hasEnded, acquire: () => new Promise(() => void (requested += 1)) },
    queue: { size: 0 },
    inFlight: { size: 0 },
  };
  const wait = { isWaiting: false, blockOn: () => 'blocked' };
  reconnectIdleListeningSession(
    parts as unknown as SessionComponents,
    wait as unknown as RequestWaiter,
    () => undefined,
  );
  expect(requested).toBe(connections);
});
