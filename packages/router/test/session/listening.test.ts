import { expect, it } from 'vitest';
import type { HeadWait } from '../../src/session/head-wait.ts';
import { keepListening } from '../../src/session/listening.ts';
import type { SessionParts } from '../../src/session/session-parts.ts';

it.each([
  { hasEnded: false, connections: 1 },
  { hasEnded: true, connections: 0 },
])('a listening session requests $connections connections when hasEnded is $hasEnded', ({ hasEnded, connections }) => {
  let asked = 0;
  const parts = {
    context: { watch: { topology: { primary: { kind: 'open' } } } },
    state: { pins: { channels: new Set(['news']) } },
    servers: { primary: null, hasEnded, acquire: () => new Promise(() => void (asked += 1)) },
    queue: { size: 0 },
    flights: { size: 0 },
  };
  const wait = { isWaiting: false, during: () => 'blocked' };
  keepListening(parts as unknown as SessionParts, wait as unknown as HeadWait, () => undefined);
  expect(asked).toBe(connections);
});
