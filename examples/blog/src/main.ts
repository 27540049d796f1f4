// Starts a cluster, the blog and simulated visitors, and prints statistics every second. The page /lab shows them as
// charts. The cluster is temporary.
//
//     npm run blog -- [--port 3000] [--seconds N]
//
// Keys in a terminal: v doubles the visitors, c halves them, r adds a replica, k kills the primary, q quits. With
// `--seconds` it quits by itself.

import { parseArgs } from 'node:util';
import { serve } from '@hono/node-server';
import { startCluster } from 'pg-understudy/testing';
import { Lab } from './lab.ts';

const { values } = parseArgs({
  options: {
    port: { type: 'string', default: '3000' },
    seconds: { type: 'string' },
  },
});

const log = (line: string): void => void process.stdout.write(`${line}\n`);

async function main(): Promise<void> {
  log('Starting the cluster…');
  // The servers, the blog, the visitors and the browser share one machine, so the default wait of 20 ms would often
  // expire for lack of a CPU.
  const cluster = await startCluster({ settings: { routing: { freshWaitMs: 500 } } });
  const lab = new Lab(cluster, log);
  lab.registerRoutes(lab.app);
  await lab.start();
  const server = serve({ fetch: lab.app.fetch, port: Number(values.port), hostname: '127.0.0.1' });
  log(
    `\n  the blog with its lab  http://127.0.0.1:${values.port}/lab\n  the blog alone         http://127.0.0.1:${values.port}\n  the dashboard          ${cluster.dashboardUrl}\n`,
  );
  await waitForQuit(lab);
  await lab.stop();
  server.close();
  await cluster.stop();
}

/** Resolves on a signal, on the quit key, or when `--seconds` has passed. */
function waitForQuit(lab: Lab): Promise<void> {
  return new Promise(resolve => {
    if (values.seconds !== undefined) setTimeout(resolve, Number(values.seconds) * 1000);
    for (const signal of ['SIGINT', 'SIGTERM'] as const) process.once(signal, () => resolve());
    if (!process.stdin.isTTY) return;
    log('v go viral · c calm down · r add a replica · k kill the primary · q end');
    const keys: Readonly<Record<string, () => void>> = {
      v: () => lab.setTrafficMultiplier(lab.times * 2),
      c: () => lab.setTrafficMultiplier(lab.times / 2),
      r: () => lab.addReplica(),
      k: () => lab.killPrimary(),
    };
    process.stdin.setRawMode(true).on('data', (key: Buffer) => {
      const name = key.toString();
      if (key[0] === 3 || name === 'q') {
        process.stdin.setRawMode(false).pause();
        log('Ending…');
        resolve();
      } else keys[name]?.();
    });
  });
}

main().catch((error: Error) => {
  process.stderr.write(`${error.message}\n`);
  process.exit(1);
});
