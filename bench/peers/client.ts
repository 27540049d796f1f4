// The in-process client as a benchmark peer.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { fileURLToPath } from 'node:url';
import type { Measurement } from '../lib/scenario.ts';
import type { Endpoint, Peer, PeerConfig } from './peer.ts';

const LOAD_PROGRAM = fileURLToPath(new URL('./client-load.ts', import.meta.url));

/** Uses the same servers with no proxy in between. The load generator is a Node process instead of pgbench. */
export function startClient(setting: PeerConfig): Promise<Peer> {
  return Promise.resolve({
    name: 'client',
    version: 'this checkout',
    endpoint: () => ({ cannot: 'it is no address; measured on point reads' }),
    pointReads: (clients, seconds) => pointReads([setting.primary, ...setting.replicas], clients, seconds),
    pids: () => [],
    stop: () => Promise.resolve(),
  });
}

async function pointReads(servers: readonly Endpoint[], clients: number, seconds: number): Promise<Measurement> {
  const [first] = servers;
  if (first === undefined) throw new Error('there is no server');
  const hosts = servers.map(({ host, port }) => `${host}:${port}`).join(',');
  const url = `postgres://${first.user}:${encodeURIComponent(first.password)}@${hosts}/${first.database}`;
  const child = spawn(
    process.execPath,
    ['--import', 'tsx', '--conditions=source', LOAD_PROGRAM, url, String(clients), String(seconds)],
    {
      stdio: ['ignore', 'pipe', 'pipe'],
    },
  );
  let stdout = '';
  let stderr = '';
  child.stdout.on('data', data => (stdout += data));
  child.stderr.on('data', data => (stderr += data));
  const [code] = (await once(child, 'close')) as [number | null];
  if (code !== 0) throw new Error(stderr.trim() || `the load ended with ${code}`);
  return JSON.parse(stdout) as Measurement;
}
