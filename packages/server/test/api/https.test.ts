import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { connect } from 'node:tls';
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from 'vitest';
import { HttpsApiFixture } from '../../../../test/support/https-api.ts';
import { testDirectory } from '../../../store/test/fixture.ts';
import { createCertificateAuthority } from '../../src/certificates/authority.ts';
import { createFetchWithCa } from '../../src/cli/client/https-fetch.ts';
import { createLocalClient } from '../../src/cli/client/target.ts';
import { runCommandLine } from '../../src/cli/main.ts';
import { clusterPaths } from '../../src/cluster-dir/paths.ts';
import { loadApiTls, watchApiCertificate } from '../../src/supervisor/api-certificate.ts';
import { RecordedTerminal } from '../support/terminal.ts';

let api: HttpsApiFixture;

beforeAll(async () => {
  api = await HttpsApiFixture.start();
});
afterAll(() => api.close());

async function understudy(
  args: readonly string[],
  env: Record<string, string> = {},
): Promise<{ code: number; out: string; err: string }> {
  const terminal = new RecordedTerminal();
  const context = {
    terminal,
    env,
    cwd: '/',
    confirm: null,
    prompt: null,
    trapInterrupts: () => new AbortController().signal,
  };
  const code = await runCommandLine(args, context);
  return { code, out: terminal.outText, err: terminal.errText };
}

describe('commands against an HTTPS API', () => {
  test('trust the CA from --ca or UNDERSTUDY_CA', async () => {
    const named = await understudy(['status', '--url', api.url, '--ca', api.files.ca, '--json']);
    expect(named).toMatchObject({ code: 0, err: '' });
    expect(JSON.parse(named.out)).toMatchObject({ schema: 1 });
    const set = await understudy(['url', '--json'], {
      UNDERSTUDY_URL: api.url,
      UNDERSTUDY_CA: api.files.ca,
      UNDERSTUDY_TOKEN: 'right-token',
    });
    expect(set).toMatchObject({ code: 0, err: '' });
  });

  test('perform operations with the token, and get the same errors as without TLS', async () => {
    const env = { UNDERSTUDY_URL: api.url, UNDERSTUDY_CA: api.files.ca };
    const asked = api.cluster.requests.length;
    expect((await understudy(['cluster', 'pause', '--json'], { ...env, UNDERSTUDY_TOKEN: 'right-token' })).code).toBe(
      0,
    );
    expect(api.cluster.requests.slice(asked)).toMatchObject([{ request: { kind: 'pause' } }]);
    expect(
      (await understudy(['replica', 'remove', 'n3', '--json'], { ...env, UNDERSTUDY_TOKEN: 'right-token' })).err,
    ).toBe('');
    expect(api.cluster.requests.slice(asked + 1)).toMatchObject([{ request: { kind: 'remove-replica', id: 'n3' } }]);
    const refused = await understudy(['cluster', 'pause', '--json'], { ...env, UNDERSTUDY_TOKEN: 'wrong-token' });
    expect(JSON.parse(refused.err)).toMatchObject({ error: { code: 'bad-token' } });
  });

  test('do not send the token to a server with an untrusted certificate, and report that', async () => {
    const other = join(testDirectory(), 'other.crt');
    writeFileSync(other, (await createCertificateAuthority('main', Date.now())).cert);
    const asked = api.cluster.requests.length;
    for (const trust of [['--ca', other], []]) {
      const { code, err } = await understudy(['cluster', 'pause', '--url', api.url, ...trust], {
        UNDERSTUDY_TOKEN: 'right-token',
      });
      expect(code).toBe(1);
      expect(err).toContain(`The certificate of ${api.url} is not trusted`);
      expect(err).toContain('--ca FILE');
    }
    expect(api.cluster.requests).toHaveLength(asked);
  });

  test('reject a missing CA file', async () => {
    const { code, err } = await understudy(['status', '--url', api.url, '--ca', '/nowhere.crt']);
    expect(code).toBe(2);
    expect(err).toContain('--ca');
  });
});

test("commands on a member's machine trust the CA named in the runtime file", async () => {
  const http = { host: '127.0.0.1', port: api.server.port, ca: api.files.ca };
  const runtime = { pid: process.pid, http, router: http, token: 'right-token', startedAtMs: 0 };
  const client = createLocalClient({ paths: clusterPaths('/nowhere'), runtime, supervisorPid: process.pid });
  expect(client.url).toBe(api.url);
  expect(await client.connectionUrl('router')).toMatch(/^postgres/);
});

test('a plain HTTP request gets no response', async () => {
  await expect(fetch(`${api.url.replace('https', 'http')}/status`)).rejects.toThrow();
});

test('health checks and event streams work over HTTPS', async () => {
  const ask = createFetchWithCa(api.authority.cert);
  const signal = AbortSignal.timeout(20_000);
  expect((await ask(`${api.url}/primary`, { method: 'OPTIONS', headers: {}, signal })).status).toBe(200);
  const response = await ask(`${api.url}/events`, { headers: { accept: 'text/event-stream' }, signal });
  expect(response.headers.get('content-type')).toMatch('text/event-stream');
  await response.body!.cancel();
});

describe('a renewed certificate', () => {
  afterEach(() => void vi.useRealTimers());

  async function presentedFingerprint(): Promise<string> {
    const socket = connect({ host: '127.0.0.1', port: api.server.port, ca: api.authority.cert });
    await once(socket, 'secureConnect');
    const { raw } = socket.getPeerCertificate();
    socket.destroy();
    return new X509Certificate(raw).fingerprint256;
  }
  const fingerprint = (pem: string): string => new X509Certificate(pem).fingerprint256;

  test('is used for new connections, and an invalid one is ignored with a single warning', async () => {
    vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] });
    const warnings: string[] = [];
    const end = watchApiCertificate(api.server, api.files, await loadApiTls(api.files), message =>
      warnings.push(message),
    );
    const renewed = await api.renew();
    expect(await presentedFingerprint()).not.toBe(fingerprint(renewed));
    // The files are read in the background, and a poll is skipped while the previous one runs.
    const pollUntil = (isDone: () => boolean | Promise<boolean>): Promise<unknown> =>
      vi.waitUntil(() => {
        vi.advanceTimersByTime(10_000);
        return isDone();
      }, 20_000);
    await pollUntil(async () => (await presentedFingerprint()) === fingerprint(renewed));
    writeFileSync(api.files.cert, 'half a certif');
    let pollsAfterWarning = 0;
    await pollUntil(() => warnings.length > 0 && ++pollsAfterWarning > 3);
    expect(await presentedFingerprint()).toBe(fingerprint(renewed));
    expect(warnings).toHaveLength(1);
    expect(warnings[0]).toContain('as it was');
    const last = await api.renew();
    await pollUntil(async () => (await presentedFingerprint()) === fingerprint(last));
    end();
  });
});
