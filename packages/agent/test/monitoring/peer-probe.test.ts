import { once } from 'node:events';
import { createServer } from 'node:net';
import { DEFAULT_FAILOVER_CONFIG, type MemberSpec } from '@understudy/core/cluster';
import { expect, onTestFinished, test } from 'vitest';
import { createMemberSpec } from '../../../server/src/cluster-dir/members.ts';
import { PeerReachabilityProbe, probeTcpPort } from '../../src/monitoring/peer-probe.ts';

async function listeningPort(): Promise<number> {
  const server = createServer(socket => socket.destroy());
  onTestFinished(() => void server.close());
  server.listen(0, '127.0.0.1');
  await once(server, 'listening');
  return (server.address() as { port: number }).port;
}

async function closedPort(): Promise<number> {
  const server = createServer().listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address() as { port: number };
  await new Promise(resolve => server.close(resolve));
  return port;
}

test('an open port is reached, a closed port refuses, and an unresolvable name is inconclusive', async () => {
  expect(await probeTcpPort('127.0.0.1', await listeningPort(), 1000)).toBe('reached');
  expect(await probeTcpPort('127.0.0.1', await closedPort(), 1000)).toBe('refused');
  expect(await probeTcpPort('no-such-host.invalid', 5432, 1000)).toBe('local-error');
});

test('the probe reports reachability while it has targets, and discards it afterwards', async () => {
  const [reachable, refusing]: MemberSpec[] = [
    createMemberSpec('n1', '127.0.0.1', await listeningPort()),
    createMemberSpec('n3', '127.0.0.1', await closedPort()),
  ];
  let onProbed: () => void = () => undefined;
  const probed = new Promise<void>(resolve => (onProbed = resolve));
  const probe = new PeerReachabilityProbe(
    DEFAULT_FAILOVER_CONFIG,
    () => probe.reachability(0)?.reached.length === 1 && probe.reachability(0)?.refused?.length === 1 && onProbed(),
  );
  expect(probe.reachability(0)).toBeNull();
  probe.setTargets([reachable!, refusing!]);
  await probed;
  expect(probe.reachability(12.3)).toEqual({ silentMs: 12, reached: ['n1'], refused: ['n3'], lost: [] });
  probe.setTargets([]);
  expect(probe.reachability(0)).toBeNull();
});
