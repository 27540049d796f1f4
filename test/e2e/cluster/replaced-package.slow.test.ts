// A child crashes after another version of the package was installed under its running supervisor.

import { spawn } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { TestCluster, UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { EtcdCluster } from '../../support/etcd-fixture.ts';
import { freePort } from '../../support/free-port.ts';
import { MemberServiceFactory } from '../../support/member-services.ts';
import { sql } from '../../support/postgres-fixture.ts';
import { waitForExit } from '../../support/program.ts';
import { startTestCluster } from '../../support/proxy-fixture.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

const EXIT_TIMEOUT_MS = 30_000;
const OTHER_VERSION = /cannot be started again: another version was installed/;

let directory: string;
const marker = (): string => join(directory, 'upgraded');
const upgrade = (content = ''): void => writeFileSync(marker(), content);

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), 'understudy-replaced-'));
  chmodSync(directory, 0o755);
  onTestFinished(() => rmSync(directory, { recursive: true }));
  vi.stubEnv('NODE_OPTIONS', `--require "${fileURLToPath(new URL('imitate-upgrade.cjs', import.meta.url))}"`);
  vi.stubEnv('TEST_UPGRADE_MARKER', marker());
});
afterEach(() => void vi.unstubAllEnvs());

test.each([
  ['router', 1, '', OTHER_VERSION],
  ['worker', 2, '', OTHER_VERSION],
  ['broken router', 1, 'broken', /cannot be started again: it keeps ending/],
])('a proxy that cannot restart its %s exits', async (_child, workers, content, why) => {
  const { primary, sandbox } = await startTestCluster(0);
  onTestFinished(() => sandbox.close());
  await sql(primary, "create role app login password 'secret'");
  const servers = `postgresql://app:secret@127.0.0.1:${primary.spec.settings.port}/postgres`;
  const [port, httpPort] = [await freePort(), await freePort()];
  const flags = ['--servers', servers, '--port', String(port), '--http-port', String(httpPort)];
  const env = { ...process.env, UNDERSTUDY_PROXY_WORKERS: String(workers) };
  const proxy = spawn(process.execPath, [UNDERSTUDY_BIN, 'proxy', ...flags], { cwd: directory, env });
  onTestFinished(() => void proxy.kill('SIGKILL'));
  const ended = waitForExit(proxy, '', EXIT_TIMEOUT_MS);
  let log = '';
  proxy.stderr.on('data', text => (log += text));
  await until(
    'a listening proxy',
    () => log.includes('The proxy listens'),
    undefined,
    () => log,
  );
  const { router } = (await (await fetch(`http://127.0.0.1:${httpPort}/status`)).json()) as { router: { pid: number } };
  upgrade(content);
  if (workers === 1) process.kill(router.pid, 'SIGKILL');
  expect(await ended).toMatchObject({ code: 1, stderr: expect.stringMatching(why) });
});

test.runIf(has('etcd'))('a member that cannot restart its agent exits, and PostgreSQL keeps running', async () => {
  const etcd = await EtcdCluster.start(1);
  onTestFinished(() => etcd.stop());
  const factory = await MemberServiceFactory.create(directory, etcd.endpoints, { provider: 'embedded' }, 'postgres');
  const member = await factory.write('n1', null);
  const start = async () => {
    member.start();
    const { members } = await member.waitForStatus(
      'a primary',
      s => s.primary === 'n1' && !!s.members[0]?.postmasterPid,
    );
    return members[0]!;
  };
  onTestFinished(() => member.stop());
  const { agentPid, postmasterPid } = await start();
  upgrade();
  process.kill(agentPid!, 'SIGKILL');
  await until('the end of the service', async () => (await member.check('primary')) === null, EXIT_TIMEOUT_MS);
  const result = await member.ended;
  rmSync(marker());
  expect(await start()).toMatchObject({ postmasterPid });
  expect(result).toMatchObject({ code: 1, stderr: expect.stringMatching(OTHER_VERSION) });
});

test('`up` stays, and its status says what to do until the child runs again', async () => {
  const cluster = await TestCluster.start({ replicas: 0, proxy: { workers: 1 } });
  onTestFinished(() => cluster.destroy());
  const { router } = await cluster.status();
  upgrade();
  process.kill(router.pid!, 'SIGKILL');
  const advice = /another version was installed.*`understudy down`/;
  await cluster.waitForStatus('advice', ({ summary }) => advice.test(summary), EXIT_TIMEOUT_MS);
  rmSync(marker());
  expect((await cluster.waitUntilHealthy()).summary).not.toMatch(advice);
});
