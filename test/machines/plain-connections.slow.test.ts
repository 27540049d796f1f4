// The token and etcd beyond loopback. The services run on a machine in a network namespace, and this process is another
// machine. A client behind a container's published port arrives in the same way, from the address of a bridge.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { get } from 'node:http';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import { createFetchWithCa } from '../../packages/server/src/cli/client/https-fetch.ts';
import { createSecrets } from '../../packages/server/src/cluster-dir/secrets.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { expectSuccess, type ProcessResult, run, waitForExit } from '../support/program.ts';
import { has } from '../support/requirements.ts';
import { until, untilStatus } from '../support/wait.ts';
import { Network } from './network.ts';

describe.runIf(has('root', 'etcd', 'nft', 'ip'))('beyond loopback', () => {
  let network: Network;
  let host: string;
  beforeAll(() => {
    network = new Network();
    host = network.address(1);
    network.add(host);
  });
  afterAll(() => network.remove());

  const at = (...path: string[]): string => join(network.directory, ...path);
  function start(command: readonly string[], env: NodeJS.ProcessEnv = {}) {
    const child = network.spawn(host, command, { cwd: network.directory, log: 'pipe', env });
    const ended = waitForExit(child, null, 300_000);
    const stop = (): Promise<ProcessResult> => {
      child.kill();
      return ended;
    };
    onTestFinished(async () => void (await stop()));
    return { ended, stop };
  }
  const startThere = (args: string, env?: NodeJS.ProcessEnv) =>
    start([process.execPath, UNDERSTUDY_BIN, ...args.split(' ')], env);
  const runHere = (args: string, env: NodeJS.ProcessEnv): Promise<ProcessResult> =>
    run(process.execPath, [UNDERSTUDY_BIN, ...args.split(' ')], { env });
  const readToken = (directory: string): string =>
    JSON.parse(readFileSync(at(directory, 'secrets.json'), 'utf8')).token;
  const request = (path: string, token: string, method = 'GET'): Promise<Response> =>
    fetch(`http://${host}:8008${path}`, { method, headers: { authorization: `Bearer ${token}` } });
  const waitForCheck = (port: number, path: string) =>
    until(
      `an answer of ${path}`,
      async () => (await fetch(`http://${host}:${port}/${path}`).catch(() => null))?.ok ?? false,
    );

  test('the token of `up` and of a proxy needs TLS, and health checks and metrics do not', async () => {
    const up = startThere('up --data up --replicas 0 --host 0.0.0.0 --http-host 0.0.0.0');
    await waitForCheck(8008, 'primary');
    const token = readToken('up');
    for (const path of ['/health', '/metrics']) expect((await request(path, token)).status).toBe(200);
    for (const response of [await request('/pause', token, 'POST'), await request('/url', token)])
      expect(await response.json()).toMatchObject({ error: { code: 'token-needs-tls' } });
    const page = await new Promise(resolve =>
      get(`http://${host}:8008/`, { headers: { accept: 'text/html', host: 'localhost:18008' } }, response =>
        resolve(response.resume().headers.location),
      ),
    );
    expect(page).toBe('https://localhost:18008/');

    const env = { UNDERSTUDY_TOKEN: token, UNDERSTUDY_CA: at('up', 'tls', 'ca.crt') };
    const dashboard = await createFetchWithCa(readFileSync(env.UNDERSTUDY_CA, 'utf8'))(`https://${host}:8008/`, {
      headers: { accept: 'text/html' },
      signal: AbortSignal.timeout(60_000),
    });
    expect(await dashboard.text()).toContain('<script');
    expectSuccess(await runHere(`cluster pause --url https://${host}:8008`, env));
    expectSuccess(await startThere('cluster resume --data up').ended);

    const { stdout: servers } = await startThere('url --role primary --data up').ended;
    startThere('proxy --port 6432 --http-port 8009 --data alone', {
      UNDERSTUDY_HTTP_HOST: host,
      UNDERSTUDY_SERVERS: servers.trim(),
      UNDERSTUDY_TOKEN: token,
    });
    await waitForCheck(8009, 'primary');
    const proxyEnv = { ...env, UNDERSTUDY_CA: at('alone', 'tls', 'ca.crt') };
    expectSuccess(await runHere(`status --url https://${host}:8009`, proxyEnv));
    expectSuccess(await startThere('status').ended);

    // Both sides have to allow plain HTTP.
    await up.stop();
    const allowed = { UNDERSTUDY_HTTP_ALLOW_PLAIN: 'true' };
    startThere(`up --data up --http-host ${host}`, allowed);
    await waitForCheck(8008, 'primary');
    const pause = `cluster pause --url http://${host}:8008`;
    expect(await runHere(pause, env)).toMatchObject({ code: 6, stderr: expect.stringContaining('https://') });
    expectSuccess(await runHere(pause, { ...env, ...allowed }));
  });

  test('no cluster is created in an open etcd unless the files allow it, and an existing one has an alarm', async () => {
    const endpoint = `http://${host}:2379`;
    start(['etcd', '--data-dir', at('etcd'), '--listen-client-urls', endpoint, '--advertise-client-urls', endpoint]);
    await waitForCheck(2379, 'health');
    mkdirSync(at('shop'));
    const { token } = await createSecrets(at('shop', 'secrets.json'), 'postgres');
    const startService = (kind: 'member' | 'proxy', name: string, etcd: object) => {
      const own = kind === 'member' ? { initialMembers: 1, expectsProxy: false } : {};
      const settings = { name, data: name, host, httpHost: host, secrets: 'shop/secrets.json', ...own };
      writeFileSync(at(`${name}.yaml`), JSON.stringify({ ...settings, etcd: { endpoints: [endpoint], ...etcd } }));
      return startThere(`${kind} --config ${name}.yaml`);
    };
    const waitForAlarms = (...expected: string[]) =>
      untilStatus(
        `the alarms [${expected}]`,
        ({ ready, alarms }) =>
          ready && alarms.map(({ code, member }) => `${code} ${member}`).join() === expected.join(),
        [async () => JSON.parse((await startThere('status --json --data n1').ended).stdout) as StatusDocument],
      );
    for (const service of [startService('member', 'n1', {}), startService('proxy', 'p1', {})])
      expect(await service.ended).toMatchObject({ code: 6, stderr: expect.stringContaining('etcd.allowInsecure') });

    const allowed = startService('member', 'n1', { allowInsecure: true });
    await waitForAlarms();
    // The member has no certificate of its own, so it generates one.
    expect((await request('/status', token)).status).toBe(401);
    const env = { UNDERSTUDY_TOKEN: token, UNDERSTUDY_CA: at('n1', 'tls', 'ca.crt') };
    expectSuccess(await runHere(`status --url https://${host}:8008`, env));

    await allowed.stop();
    startService('member', 'n1', {});
    // This proxy has no files of an earlier run, like one in a new container.
    startService('proxy', 'p2', {});
    await waitForAlarms('etcd-insecure p2', 'etcd-insecure n1');
  });
});
