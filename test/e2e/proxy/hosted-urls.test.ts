import { readFile, writeFile } from 'node:fs/promises';
import { Pool } from '@understudy/client';
import { listAddresses, parseConnectionUrl } from '@understudy/core/routing';
import { loadLibpqTls } from '@understudy/router';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { checkExternalServer } from '../../../packages/server/src/node/server-check.ts';
import { CUSTOMER, configure, HostedService } from '../../support/hosted-service.ts';
import { sql } from '../../support/postgres-fixture.ts';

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

/** Each returns `connected` or the error's message. */
const FORMS = {
  proxy: async (url: string): Promise<string> => {
    const parameters = parseConnectionUrl(url);
    const { tls } = await loadLibpqTls(parameters, { cwd: '.' });
    const result = await checkExternalServer(listAddresses(parameters)[0]!, {
      router: { ...CUSTOMER, user: parameters.user! },
      serverTls: { byAddress: {}, otherwise: tls },
      connectTimeoutMs: 60_000,
    });
    return result.kind === 'connected' ? result.kind : result.reason;
  },
  client: async (connectionString: string): Promise<string> => {
    const pool = new Pool({ connectionString });
    onTestFinished(() => pool.end());
    return await pool.query('select from pg_am').then(
      () => 'connected',
      (error: Error) => error.message,
    );
  },
};

describe.each(Object.entries(FORMS))('the %s', (_, connect) => {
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
