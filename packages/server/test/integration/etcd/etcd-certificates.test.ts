import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { freePort } from '../../../../../test/support/free-port.ts';
import { has } from '../../../../../test/support/requirements.ts';
import { until } from '../../../../../test/support/wait.ts';
import type { EtcdStore } from '../../../../store/src/etcd/store.ts';
import { makeReport, threeMembers } from '../../../../store/test/fixture.ts';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  issueMachineCertificate,
} from '../../../src/certificates/authority.ts';
import { etcdOptionsWithCurrentCertificates, watchEtcdCertificate } from '../../../src/provision/etcd-certificate.ts';
import { openStoreWithRetry } from '../../../src/provision/open-store.ts';

const POLL_INTERVAL_MS = 50;

let directory: string;
let endpoint: string;
let etcd: ChildProcess | null = null;
let peer: number;

const file = (name: string): string => join(directory, name);
const write = (name: string, text: string): void => writeFileSync(file(name), text);
const writeCertificate = (name: string, { cert, key }: CertificateWithKey): void => {
  write(`${name}.crt`, cert);
  write(`${name}.key`, key);
};
const issue = (authority: CertificateWithKey): Promise<CertificateWithKey> =>
  issueMachineCertificate(authority, '127.0.0.1', Date.now());

/**
 * Starts one etcd node that requires a client certificate on every connection, including those from its own gateway.
 */
function startEtcd(): void {
  const settings = {
    name: 'e0',
    'data-dir': file('data'),
    logger: 'zap',
    'log-level': 'error',
    'listen-client-urls': endpoint,
    'advertise-client-urls': endpoint,
    'listen-peer-urls': `http://127.0.0.1:${peer}`,
    'initial-advertise-peer-urls': `http://127.0.0.1:${peer}`,
    'initial-cluster': `e0=http://127.0.0.1:${peer}`,
    'cert-file': file('etcd.crt'),
    'key-file': file('etcd.key'),
    'trusted-ca-file': file('etcd-ca.crt'),
    'client-cert-auth': 'true',
  };
  etcd = spawn(
    'etcd',
    Object.entries(settings).map(([name, value]) => `--${name}=${value}`),
    { stdio: 'ignore' },
  );
}

async function stopEtcd(): Promise<void> {
  if (!etcd) return;
  const ended = once(etcd, 'exit');
  etcd.kill('SIGTERM');
  await ended;
  etcd = null;
}

async function restartEtcd(): Promise<void> {
  await stopEtcd();
  startEtcd();
}

/** Publishes a report and retries until it succeeds, as agents do. */
async function reportWithRetry(store: EtcdStore, sequence: number, timeoutMs = 20_000): Promise<void> {
  const end = performance.now() + timeoutMs;
  for (;;) {
    const failure = await store.publishReport(makeReport('n1', { sequence })).then(
      () => null,
      (error: Error) => error,
    );
    if (failure === null) return;
    if (performance.now() > end) throw failure;
    await new Promise(resolve => setTimeout(resolve, 50));
  }
}

beforeAll(async () => {
  directory = mkdtempSync(join(tmpdir(), 'understudy-etcd-'));
  endpoint = `https://127.0.0.1:${await freePort()}`;
  peer = await freePort();
});

afterAll(async () => {
  await stopEtcd();
  rmSync(directory, { recursive: true, force: true });
});

test.runIf(has('etcd'))(
  'a member keeps working with etcd after its certificate and authority are renewed and the old ones are withdrawn',
  async () => {
    const [before, after] = [
      await createCertificateAuthority('before', Date.now()),
      await createCertificateAuthority('after', Date.now()),
    ];
    const foreignAuthority = await createCertificateAuthority('stranger', Date.now());
    writeCertificate('etcd', await issue(before));
    write('etcd-ca.crt', before.cert);
    writeCertificate('machine', await issue(before));
    write('ca.crt', before.cert);
    startEtcd();

    const etcdTls = { ca: file('ca.crt'), cert: file('machine.crt'), key: file('machine.key') };
    const tls = {
      ca: readFileSync(etcdTls.ca, 'utf8'),
      cert: readFileSync(etcdTls.cert, 'utf8'),
      key: readFileSync(etcdTls.key, 'utf8'),
    };
    const etcdSettings = {
      endpoints: [endpoint],
      prefix: '/understudy/main/',
      tls,
      login: null,
      attemptTimeoutMs: 5000,
    };
    const config = { etcd: etcdSettings, etcdTls };
    const store = (await openStoreWithRetry(
      config,
      { kind: 'create', createState: async () => threeMembers() },
      AbortSignal.timeout(30_000),
      () => undefined,
    ))!;
    const warnings: string[] = [];
    const installed: string[] = [];
    const following = {
      useTls: async (texts: Parameters<EtcdStore['useTls']>[0]) => {
        await store.useTls(texts);
        installed.push(texts.cert!);
      },
    };
    const unfollow = watchEtcdCertificate(following, config, failure => warnings.push(failure), POLL_INTERVAL_MS);
    try {
      await reportWithRetry(store, 1);

      // First trust both authorities everywhere, then issue new certificates. A half-copied certificate, or one that
      // etcd does not trust, is not used.
      const both = `${before.cert}${after.cert}`;
      write('etcd-ca.crt', both);
      write('ca.crt', both);
      await until('both authorities', () => installed.length === 1);
      await restartEtcd();
      await reportWithRetry(store, 2);
      const renewed = await issue(after);
      write('machine.crt', renewed.cert);
      await until('a certificate without its key', () => warnings.length === 1);
      await reportWithRetry(store, 3);
      writeCertificate('machine', await issue(foreignAuthority));
      await until('a certificate that etcd refuses', () => warnings.length >= 2);
      await reportWithRetry(store, 4);
      expect(installed).toHaveLength(1);
      writeCertificate('machine', renewed);
      await until('the new certificate', () => installed.at(-1) === renewed.cert);

      // Withdraw the old authority, and with it every certificate that it signed.
      writeCertificate('etcd', await issue(after));
      write('etcd-ca.crt', after.cert);
      write('ca.crt', after.cert);
      await until('the new authority alone', () => installed.length === 3);
      await restartEtcd();
      await reportWithRetry(store, 5);
      await expect(store.read()).resolves.toMatchObject({ state: { name: 'main' } });
      // A starting member reads the current files, not the contents that were loaded with its settings.
      expect((await etcdOptionsWithCurrentCertificates(config)).tls?.cert).toBe(renewed.cert);
    } finally {
      unfollow();
      await store.close();
    }
  },
  90_000,
);
