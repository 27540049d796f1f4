// Runs several `understudy member` services on this machine, as if each had a machine of its own.

import { type ChildProcess, spawn } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { stringify } from 'yaml';
import type { StatusDocument } from '../../packages/server/src/api/types.ts';
import {
  createCertificateAuthority,
  issueMachineCertificate,
} from '../../packages/server/src/certificates/authority.ts';
import { type ClusterSecrets, createSecrets } from '../../packages/server/src/cluster-dir/secrets.ts';
import { UNDERSTUDY_BIN } from './cluster.ts';
import { freePort } from './free-port.ts';
import { type ProcessResult, run, waitForExit } from './program.ts';
import { untilStatus } from './wait.ts';

/** One member: its configuration file, and its service process while that runs. */
export class MemberService {
  readonly name: string;
  readonly file: string;
  readonly data: string;
  readonly port: number;
  readonly httpPort: number;
  readonly #secrets: ClusterSecrets;
  #service: ChildProcess | null = null;
  #ended: Promise<ProcessResult> | null = null;

  constructor(options: {
    name: string;
    file: string;
    data: string;
    port: number;
    httpPort: number;
    secrets: ClusterSecrets;
  }) {
    this.name = options.name;
    this.file = options.file;
    this.data = options.data;
    this.port = options.port;
    this.httpPort = options.httpPort;
    this.#secrets = options.secrets;
  }

  /** The cluster's secrets, including the superuser password and the API token. */
  get secrets(): ClusterSecrets {
    return this.#secrets;
  }

  get ended(): Promise<ProcessResult> | null {
    return this.#ended;
  }

  start(): void {
    this.#service = spawn(process.execPath, [UNDERSTUDY_BIN, 'member', '--config', this.file], {
      env: { ...process.env, NO_COLOR: '1' },
    });
    this.#ended = waitForExit(this.#service, '', 600_000);
  }

  async stop(signal: NodeJS.Signals = 'SIGTERM'): Promise<void> {
    this.#service?.kill(signal);
    await this.#ended;
    this.#service = null;
  }

  /** Returns the HTTP status of a health check such as `primary`, or null if the API does not respond. */
  check(path: string): Promise<number | null> {
    return fetch(`http://127.0.0.1:${this.httpPort}/${path}`, { method: 'HEAD' }).then(
      ({ status }) => status,
      () => null,
    );
  }

  /** Runs a command against this member's HTTP API. */
  operate(...args: string[]): Promise<ProcessResult> {
    const env = { NO_COLOR: '1', UNDERSTUDY_TOKEN: this.#secrets.token };
    return run(process.execPath, [UNDERSTUDY_BIN, ...args, '--url', `http://127.0.0.1:${this.httpPort}`], { env });
  }

  /** Waits until the status that this member reports satisfies `matches`. */
  waitForStatus(description: string, matches: (status: StatusDocument) => boolean): Promise<StatusDocument> {
    const fetchStatus = async (): Promise<StatusDocument> => {
      const headers = { authorization: `Bearer ${this.#secrets.token}` };
      const response = await fetch(`http://127.0.0.1:${this.httpPort}/status`, { headers });
      if (!response.ok) throw new Error(`the status was answered with ${response.status}`);
      return (await response.json()) as StatusDocument;
    };
    return untilStatus(description, matches, [fetchStatus]);
  }
}

type Programs =
  | { readonly provider: 'embedded' }
  | { readonly provider: 'system'; readonly binDir: string }
  | { readonly provider: 'conda'; readonly postgresMajor: number };

/**
 * Writes configuration files for members that all run on this machine. They resemble those of `understudy init`, by
 * default without certificates.
 */
export class MemberServiceFactory {
  readonly #directory: string;
  readonly #etcd: readonly string[];
  readonly #programs: Programs;
  readonly #secrets: ClusterSecrets;

  #machineTls: object | null = null;

  /** `superuserRole` is the name of the superuser role that Understudy manages. */
  static async create(
    directory: string,
    etcd: readonly string[],
    programs: Programs,
    superuserRole: string,
  ): Promise<MemberServiceFactory> {
    const secrets = await createSecrets(join(directory, 'secrets.json'), superuserRole);
    return new MemberServiceFactory(directory, etcd, programs, secrets);
  }

  private constructor(directory: string, etcd: readonly string[], programs: Programs, secrets: ClusterSecrets) {
    this.#directory = directory;
    this.#etcd = etcd;
    this.#programs = programs;
    this.#secrets = secrets;
  }

  /** Enables mutual TLS between the members, with certificates like those that `understudy init` writes. */
  async useTls(): Promise<void> {
    const at = (name: string): string => join(this.#directory, name);
    const authority = await createCertificateAuthority('shop', Date.now());
    const { cert, key } = await issueMachineCertificate(authority, '127.0.0.1', Date.now());
    writeFileSync(at('ca.crt'), authority.cert);
    writeFileSync(at('machine.crt'), cert);
    writeFileSync(at('machine.key'), key, { mode: 0o600 });
    this.#machineTls = { ca: at('ca.crt'), cert: at('machine.crt'), key: at('machine.key') };
  }

  /**
   * Writes a member's configuration file. `server` fixes the port, which is otherwise a free one.
   * `overrides` adds to or replaces the default settings.
   */
  async write(
    name: string,
    server: { readonly data: string; readonly port: number } | null,
    overrides: object = {},
  ): Promise<MemberService> {
    const home = join(this.#directory, name);
    mkdirSync(home, { mode: 0o755 });
    const [httpPort, port] = [await freePort(), server?.port ?? (await freePort())];
    const data = server?.data ?? join(home, 'understudy', 'members', name, 'data');
    const file = join(home, 'member.yaml');
    const settings = {
      cluster: 'shop',
      name,
      data: join(home, 'understudy'),
      host: '127.0.0.1',
      memberPort: port,
      httpPort,
      secrets: join(this.#directory, 'secrets.json'),
      etcd: { endpoints: this.#etcd },
      ...this.#programs,
      ...(this.#machineTls ? { machineTls: this.#machineTls } : {}),
      initialMembers: 1,
      postgres: { work_mem: '5MB' },
      ...overrides,
    };
    writeFileSync(file, stringify(settings));
    return new MemberService({ name, file, data, port, httpPort, secrets: this.#secrets });
  }
}
