import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFile, writeFile } from 'node:fs/promises';
import { listAddresses, parseConnectionUrl } from '@understudy/core/routing';
import { loadLibpqTls } from '@understudy/router';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { checkExternalServer } from '../../../packages/server/src/supervisor/server-check.ts';
import { freePort } from '../../support/free-port.ts';
import { CUSTOMER, configure, HostedService } from '../../support/hosted-service.ts';
import { tryQuery } from '../../support/logins.ts';
import { sql } from '../../support/postgres-fixture.ts';
import { has } from '../../support/requirements.ts';
import { until } from '../../support/wait.ts';

let service: HostedService;

beforeAll(async () => {
  service = await HostedService.start(1);
  const { hbaFile } = service.primary.spec.paths;
  for (const method of ['trust', 'password']) {
    await sql(service.primary, `create role by_${method} login password '${CUSTOMER.password}'`);
    await writeFile(hbaFile, `host all by_${method} all ${method}\n${await readFile(hbaFile, 'utf8')}`);
  }
  await configure(service.primary, { work_mem: '5MB' });
});
afterAll(() => service.close());

/** Returns `connected` or the error's message. */
async function connect(url: string): Promise<string> {
  const parameters = parseConnectionUrl(url);
  const { tls } = await loadLibpqTls(parameters, { cwd: '.' });
  const result = await checkExternalServer(listAddresses(parameters)[0]!, {
    router: { ...CUSTOMER, user: parameters.user! },
    serverTls: { byAddress: {}, otherwise: tls },
    connectTimeoutMs: 60_000,
  });
  return result.kind === 'connected' ? result.kind : result.reason;
}

describe('the proxy', () => {
  test.each([
    ['sslmode=require&channel_binding=require', 'connected'],
    ['sslmode=no-verify&schema=public&channel_binding=require', 'connected'],
    ['user=by_trust', 'connected'],
    ['user=by_trust&channel_binding=require', 'channel_binding=require needs'],
    ['user=by_password&channel_binding=require', 'channel_binding=require needs'],
    ['user=postgres&sslmode=disable&channel_binding=require', 'channel_binding=require needs'],
  ])('with %s: %s', async (query, expected) => {
    expect(await connect(service.url(service.writer, query))).toContain(expected);
  });

  test.each(['sslaccept=strict', 'gssencmode=require', 'channel_binding=required'])('refuses %s', async query => {
    await expect(connect(service.url(service.writer, query))).rejects.toThrow(query.split('=')[0]);
  });
});

describe.runIf(has('pgbouncer'))('behind PgBouncer', () => {
  async function startPooler(...settings: string[]) {
    const port = await freePort();
    const file = `${service.caFile}.${port}.ini`;
    const server = `host=127.0.0.1 port=${service.primary.spec.settings.port} user=by_trust`;
    const common = ['listen_addr=127.0.0.1', `listen_port=${port}`, 'unix_socket_dir=', 'auth_type=any'];
    await writeFile(file, ['[databases]', `postgres=${server}`, '[pgbouncer]', ...common, ...settings].join('\n'));
    const child = spawn('pgbouncer', process.getuid?.() === 0 ? ['-u', 'nobody', file] : [file], { stdio: 'ignore' });
    const exited = once(child, 'exit');
    onTestFinished(async () => void (child.kill('SIGKILL'), await exited));
    const query = (text: string) => tryQuery({ port, user: 'app' }, text);
    await until('the pooler answers', async () => (await query('select 1')) === '1');
    return { url: service.url({ address: `127.0.0.1:${port}` }, ''), query };
  }

  test.each([0, 1])('G11: transaction mode is refused and left unchanged (round robin: %i)', async roundRobin => {
    const { url, query } = await startPooler(
      'pool_mode=transaction',
      'min_pool_size=2',
      `server_round_robin=${roundRobin}`,
    );
    expect(await connect(url)).toContain('a pooler in transaction mode');
    for (let i = 0; i < 4; i++) expect(await query('show search_path')).toContain('public');
  });
});
