// Times full backups and restores with Understudy's archive and with pgBackRest.

import { mkdir, rm, writeFile } from 'node:fs/promises';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { promisify } from 'node:util';
import type { ArchivedPosition } from '@understudy/core/archive';
import { Archive } from '../../packages/server/src/archive/archive.ts';
import { takeBaseBackup } from '../../packages/server/src/archive/base-backup-taker.ts';
import { DirectoryPlace } from '../../packages/server/src/archive/directory-place.ts';
import { restoreMoment } from '../../packages/server/src/archive/restore-moment.ts';
import { archiveWal, lookAtWal } from '../../packages/server/src/archive/wal-session.ts';
import { asSuperuser } from '../../packages/server/src/postgres/credentials.ts';
import type { Endpoint } from '../../packages/server/src/postgres/connection.ts';
import { type Account, withConnection } from '../../packages/server/src/postgres/index.ts';
import {
  type Bench,
  CREDENTIALS,
  type Member,
  openBench,
  sql,
  startPrimary,
} from '../../packages/server/test/integration/postgres-fixture.ts';
import { freePort } from '../../test/support/free-port.ts';

/** Process count for pgBackRest. It matches the four threads of Node's pool, which Understudy's archive uses. */
const PROCESSES = 4;

export interface CopyTimes {
  /** Size of the data. */
  readonly bytes: number;
  /** Duration of each round, in seconds. */
  readonly backup: Readonly<Record<'Understudy' | 'pgBackRest', number[]>>;
  readonly restore: Readonly<Record<'Understudy' | 'pgBackRest', number[]>>;
}

const run = promisify(execFile);

async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  const beganAtMs = performance.now();
  await work();
  return (performance.now() - beganAtMs) / 1000;
}

/** Times a full backup, and a restore of the latest state until PostgreSQL accepts queries. The two tools alternate, and both use gzip level 1. */
export async function measureCopies(scale: number, rounds: number, note: (text: string) => void): Promise<CopyTimes> {
  const bench = await openBench('system');
  try {
    const backRest = await BackRest.prepare(bench);
    const source = await bench.member('source', 30, {
      operator: { archive_mode: 'on', archive_command: `sh ${backRest.push} %p`, max_wal_size: '4GB', shared_buffers: '1GB' },
    });
    await startPrimary(source);
    const { port } = source.spec.settings;
    const login = { ...process.env, PGHOST: '127.0.0.1', PGPORT: String(port), PGUSER: 'postgres', PGPASSWORD: CREDENTIALS.superuser };
    await run('pgbench', ['-i', '-q', '-s', String(scale), 'postgres'], { env: login });
    await sql(source, 'CHECKPOINT');
    const [size] = await sql(source, 'SELECT sum(pg_database_size(oid))::bigint AS bytes FROM pg_database');
    await backRest.begin(source);
    const own = await Own.prepare(bench, source);
    const times: CopyTimes = {
      bytes: Number(size?.['bytes']),
      backup: { Understudy: [], pgBackRest: [] },
      restore: { Understudy: [], pgBackRest: [] },
    };
    for (let round = 0; round < rounds; round++) {
      const ways = round % 2 === 0 ? ([own, backRest] as const) : ([backRest, own] as const);
      for (const what of ['backup', 'restore'] as const) {
        for (const way of ways) {
          const seconds = await secondsOf(() => way[what]());
          times[what][way.name].push(seconds);
          note(`${what} by ${way.name}: ${seconds.toFixed(1)} s`);
          if (what === 'restore') await way.removeRestored();
        }
      }
    }
    await own.end();
    return times;
  } finally {
    await bench.close();
  }
}

class Own {
  readonly name = 'Understudy';
  readonly #bench: Bench;
  readonly #source: Endpoint;
  readonly #archive: Archive;
  readonly #ended = new AbortController();
  #archiving: Promise<unknown> = Promise.resolve();
  #restored: Member | null = null;

  private constructor(bench: Bench, source: Endpoint, archive: Archive) {
    this.#bench = bench;
    this.#source = source;
    this.#archive = archive;
  }

  static async prepare(bench: Bench, source: Member): Promise<Own> {
    const endpoint = { host: '127.0.0.1', port: source.spec.settings.port, ...asSuperuser(CREDENTIALS) };
    const wal = await withConnection(endpoint, { deadlineMs: 10_000 }, lookAtWal);
    const owner = { schema: 1, id: 'a', cluster: 'main', systemId: wal.systemId, segmentBytes: wal.segmentBytes } as const;
    const archive = await Archive.claim(new DirectoryPlace(join(bench.directory, 'archive')), owner, true);
    const own = new Own(bench, endpoint, archive);
    const onPosition = (position: ArchivedPosition): Promise<void> => archive.setPosition(position);
    own.#archiving = archiveWal({ archive, endpoint, wal, known: null, signal: own.#ended.signal, onPosition }).catch(() => undefined);
    return own;
  }

  async backup(): Promise<void> {
    await takeBaseBackup(this.#archive, { id: 'source', endpoint: this.#source }, new AbortController().signal);
  }

  async restore(): Promise<void> {
    const result = await this.#archive.plan({ kind: 'newest' });
    if (!result.ok) throw new Error(`no way to the newest state: ${result.fault.kind}`);
    const copy = await this.#bench.member(`own${Math.round(performance.now())}`);
    this.#restored = copy;
    const { plan } = result;
    await restoreMoment(copy.spec, this.#archive, { plan, moment: { kind: 'newest' }, timeline: null, onProgress: () => undefined });
    await copy.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
    await copy.server.waitUntilReady(60_000);
  }

  async removeRestored(): Promise<void> {
    await this.#restored?.server.fence();
    if (this.#restored) await rm(this.#restored.spec.paths.memberDirectory, { recursive: true, force: true });
  }

  async end(): Promise<void> {
    this.#ended.abort();
    await this.#archiving;
  }
}

class BackRest {
  readonly name = 'pgBackRest';
  /** The script that `archive_command` runs. Until `begin` is called, it only reports success. */
  readonly push: string;
  readonly #directory: string;
  readonly #account: Account | null;
  readonly #binDirectory: string;

  private constructor({ directory, account, provider }: Bench) {
    this.#directory = join(directory, 'backrest');
    this.#account = account;
    this.#binDirectory = provider.binDirectory;
    this.push = join(this.#directory, 'pgbackrest-push.sh');
  }

  static async prepare(bench: Bench): Promise<BackRest> {
    const backRest = new BackRest(bench);
    for (const name of ['', 'repo', 'log', 'spool']) await mkdir(join(backRest.#directory, name));
    await writeFile(backRest.push, 'exit 0\n');
    return backRest;
  }

  async begin(source: Member): Promise<void> {
    const { paths, settings } = source.spec;
    await writeFile(
      this.#config,
      `[global]
repo1-path=${this.#directory}/repo
log-path=${this.#directory}/log
spool-path=${this.#directory}/spool
lock-path=${this.#directory}/lock
compress-type=gz
compress-level=1
process-max=${PROCESSES}
start-fast=y
repo1-retention-full=1
[main]
pg1-path=${paths.dataDirectory}
pg1-host-user=postgres
pg1-user=postgres
pg1-socket-path=${paths.memberDirectory}
pg1-port=${settings.port}
`,
    );
    if (this.#account) await run('chown', ['-R', `${this.#account.uid}:${this.#account.gid}`, this.#directory]);
    await this.#run('stanza-create');
    await writeFile(this.push, `exec pgbackrest --config=${this.#config} --stanza=main archive-push "$1"\n`);
  }

  async backup(): Promise<void> {
    await this.#run('--type=full', 'backup');
  }

  async restore(): Promise<void> {
    await this.#run(`--pg1-path=${this.#restored}`, 'restore');
    // With hot_standby off, pg_ctl waits for the end of recovery.
    const options = `-p ${await freePort()} -k ${this.#directory} -c hot_standby=off -c archive_mode=off -c ssl=off`;
    await this.#asAccount(join(this.#binDirectory, 'pg_ctl'), [
      '-D',
      this.#restored,
      '-w',
      '-t',
      '600',
      '-l',
      this.#log,
      '-o',
      options,
      'start',
    ]);
  }

  async removeRestored(): Promise<void> {
    await this.#asAccount(join(this.#binDirectory, 'pg_ctl'), ['-D', this.#restored, '-m', 'immediate', '-w', 'stop']);
    await rm(this.#restored, { recursive: true, force: true });
  }

  get #config(): string {
    return join(this.#directory, 'pgbackrest.conf');
  }

  get #restored(): string {
    return join(this.#directory, 'restored');
  }

  get #log(): string {
    return join(this.#directory, 'log', 'restored.log');
  }

  async #run(...args: string[]): Promise<void> {
    await this.#asAccount('pgbackrest', [`--config=${this.#config}`, '--stanza=main', '--log-level-console=error', ...args]);
  }

  async #asAccount(program: string, args: readonly string[]): Promise<void> {
    const { uid, gid } = this.#account ?? {};
    const env = { PATH: process.env['PATH'], PGPASSWORD: CREDENTIALS.superuser };
    await run(program, args, { cwd: this.#directory, env, ...(uid !== undefined && gid !== undefined && { uid, gid }) });
  }
}
