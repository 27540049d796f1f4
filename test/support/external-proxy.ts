// Runs `understudy proxy` in front of servers that Understudy does not manage.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import type { ExternalProxyStatus } from '../../packages/server/src/api/external-proxy-status.ts';
import { UNDERSTUDY_BIN } from './cluster.ts';
import { freePort } from './free-port.ts';
import { until } from './wait.ts';

export interface ExternalProxy {
  readonly port: number;
  waitForLog(pattern: RegExp): Promise<unknown>;
  status(): Promise<ExternalProxyStatus>;
  stop(): Promise<void>;
}

export async function spawnExternalProxy(
  flags: readonly string[],
  cwd: string,
  env: NodeJS.ProcessEnv,
  bin: string = UNDERSTUDY_BIN,
): Promise<ExternalProxy> {
  const [port, httpPort] = [await freePort(), await freePort()];
  const args = [bin, 'proxy', ...flags, '--port', String(port), '--http-port', String(httpPort)];
  const child = spawn(process.execPath, args, {
    cwd,
    env: { ...process.env, ...env },
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  let log = '';
  child.stderr.on('data', text => (log += text));
  return {
    port,
    waitForLog: pattern =>
      until(
        `the proxy logs ${pattern}`,
        () => pattern.test(log),
        undefined,
        () => log,
      ),
    status: async () => (await (await fetch(`http://127.0.0.1:${httpPort}/status`)).json()) as ExternalProxyStatus,
    async stop() {
      if (child.kill()) await once(child, 'exit');
    },
  };
}
