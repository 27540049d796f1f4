import { X509Certificate } from 'node:crypto';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { connect as connectPlain } from 'node:net';
import { join } from 'node:path';
import { connect } from 'node:tls';
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { HttpsApiFixture } from '../../../../test/support/https-api.ts';
import { testDirectory } from '../../../store/test/fixture.ts';
import { createApi } from '../../src/api/create.ts';
import { answerWithoutToken } from '../../src/api/optional-tls.ts';
import { serveApi } from '../../src/api/serve.ts';
import { createCertificateAuthority, issueMachineCertificate } from '../../src/certificates/authority.ts';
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
    const end = watchApiCertificate(
      api.server,
      () => loadApiTls(api.files),
      await loadApiTls(api.files),
      message => warnings.push(message),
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

describe('a port with TLS and plain HTTP', () => {
  const createApp = (reads: 'auto' | 'token' = 'auto') =>
    createApi(api.cluster, { host: '0.0.0.0', reads, dashboardDirectory: null, version: '0' });

  test('takes operations with either from this machine, also after clients that have sent nothing valid', async () => {
    const address = { host: '127.0.0.1', port: 0 };
    const server = await serveApi(createApp(), address, { cert: '', key: '', plain: 'without-token' });
    onTestFinished(() => server.close());
    const send = async (bytes: string): Promise<void> => {
      const socket = connectPlain(server.port, address.host).on('error', () => undefined);
      await new Promise(resolve => socket.end(bytes).resume().once('close', resolve));
    };
    for (const bytes of ['', '\x16', '\x16 is no handshake', 'no request']) await send(bytes);
    const env = { UNDERSTUDY_TOKEN: 'right-token', UNDERSTUDY_CA: api.files.ca };
    const pause = async (scheme: string): Promise<number> =>
      (await understudy(['cluster', 'pause', '--url', `${scheme}://127.0.0.1:${server.port}`], env)).code;
    expect([await pause('http'), await pause('https')]).toEqual([0, 4]);
    server.replaceCertificate(await issueMachineCertificate(api.authority, address.host, Date.now()));
    expect([await pause('http'), await pause('https')]).toEqual([0, 0]);
    // A body that spans many chunks must arrive in order, although the first chunk was read to choose the protocol.
    const body = `{${' '.repeat(300_000)}"unknown": 1}`;
    for (const scheme of ['http', 'https']) {
      const init = {
        method: 'POST',
        headers: { authorization: 'Bearer right-token' },
        body,
        signal: new AbortController().signal,
      };
      const response = await createFetchWithCa(api.authority.cert)(`${scheme}://127.0.0.1:${server.port}/apply`, init);
      expect(await response.text()).toContain('text: Invalid input');
    }
  });

  test.each([
    ['GET', '/primary', 'auto', 200],
    ['GET', '/metrics', 'auto', 200],
    ['GET', '/metrics', 'token', 401],
    ['GET', '/status', 'auto', 401],
    ['GET', '/url', 'auto', 401],
    ['POST', '/switchover', 'auto', 401],
  ] as const)(
    'answers a plain %s %s from elsewhere, with httpReads: %s, with %i',
    async (method, path, reads, status) => {
      const request = new Request(`http://db:8008${path}`, {
        method,
        headers: { authorization: 'Bearer right-token' },
      });
      const response = await answerWithoutToken(createApp(reads), request, {});
      expect([response.status, (await response.text()).includes('token-needs-tls')]).toEqual([status, status === 401]);
    },
  );
});
