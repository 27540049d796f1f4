// Serves the HTTP API over HTTPS for tests, with a newly created authority and certificate.

import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type ApiServer, createApi, serveApi } from '../../packages/server/src/api/index.ts';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  issueMachineCertificate,
} from '../../packages/server/src/certificates/authority.ts';
import type { TlsFiles } from '../../packages/server/src/settings/service.ts';
import { FakeClusterFacade } from '../../packages/server/test/api/facade.ts';

/**
 * Serves the API of a fake cluster over HTTPS on a local port. The certificate files are laid out as `understudy init`
 * writes them.
 */
export class HttpsApiFixture {
  readonly cluster: FakeClusterFacade = new FakeClusterFacade();
  readonly server: ApiServer;
  readonly authority: CertificateWithKey;
  readonly files: TlsFiles;
  readonly #directory: string;

  private constructor(server: ApiServer, cluster: FakeClusterFacade, authority: CertificateWithKey, directory: string) {
    this.server = server;
    this.cluster = cluster;
    this.authority = authority;
    this.#directory = directory;
    this.files = filesIn(directory);
  }

  static async start(): Promise<HttpsApiFixture> {
    const authority = await createCertificateAuthority('main', Date.now());
    const machine = await issueMachineCertificate(authority, '127.0.0.1', Date.now());
    const directory = mkdtempSync(join(tmpdir(), 'understudy-https-'));
    const { ca, cert, key } = filesIn(directory);
    writeFileSync(ca, authority.cert);
    writeFileSync(cert, machine.cert);
    writeFileSync(key, machine.key);
    const cluster = new FakeClusterFacade();
    const app = createApi(cluster, { host: '127.0.0.1', dashboardDirectory: null, version: '0' });
    return new HttpsApiFixture(
      await serveApi(app, { host: '127.0.0.1', port: 0 }, machine),
      cluster,
      authority,
      directory,
    );
  }

  get url(): string {
    return `https://127.0.0.1:${this.server.port}`;
  }

  /** Replaces the certificate files with a new certificate from the same authority, and returns that certificate. */
  async renew(): Promise<string> {
    const machine = await issueMachineCertificate(this.authority, '127.0.0.1', Date.now());
    writeFileSync(this.files.cert, machine.cert);
    writeFileSync(this.files.key, machine.key);
    return machine.cert;
  }

  async close(): Promise<void> {
    await this.server.close();
    rmSync(this.#directory, { recursive: true, force: true });
  }
}

function filesIn(directory: string): TlsFiles {
  return { ca: join(directory, 'ca.crt'), cert: join(directory, 'machine.crt'), key: join(directory, 'machine.key') };
}
