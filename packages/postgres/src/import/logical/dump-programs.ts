// Finds and runs pg_dump, pg_dumpall, pg_restore and psql, for a logical import or an extraction.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { delimiter, join } from 'node:path';
import { Readable } from 'node:stream';
import { PostgresError } from '@understudy/core/cluster';
import { isAccessible, type OsAccount, postgresEnvironment, runCommand, spawnOptionsForAccount } from '@understudy/os';
import type { Endpoint } from '../../client/connection.ts';
import { type Conninfo, formatConninfo } from '../../client/conninfo.ts';
import { DEFAULT_SUPERUSER } from '../../client/credentials.ts';
import { sourceTlsConnectionOptions } from '../../config/settings.ts';
import { ensureCondaBinaries, findCondaInstaller } from '../../install/conda.ts';
import type { PostgresProvider } from '../../install/provider.ts';

const STDERR_TAIL_CHARS = 4000;

/**
 * Returns a directory with a pg_dump that is new enough to read the source server, but not newer than this cluster's
 * PostgreSQL. If none is installed, installs one from conda if possible. Otherwise throws `binaries-not-found`.
 */
export async function findPgDumpDirectory(
  sourceMajor: number,
  { binDirectory, version }: PostgresProvider,
  account: OsAccount | null,
): Promise<string> {
  const majors = Array.from({ length: version.major - sourceMajor + 1 }, (_, i) => version.major - i);
  const packageDirectories = majors.flatMap(major => [`/usr/lib/postgresql/${major}/bin`, `/usr/pgsql-${major}/bin`]);
  for (const directory of [binDirectory, ...packageDirectories, ...(process.env['PATH'] ?? '').split(delimiter)]) {
    const output = await runCommand(null, join(directory, 'pg_dump'), ['--version'], { timeoutMs: 10_000 }).catch(
      () => null,
    );
    const major = Number(/^pg_dump \(PostgreSQL\) (\d+)/.exec(output?.stdout ?? '')?.[1]);
    if (
      majors.includes(major) &&
      (await isAccessible(join(directory, 'pg_dumpall'))) &&
      (await isAccessible(join(directory, 'psql')))
    )
      return directory;
  }
  if ((await findCondaInstaller()) !== null) return await ensureCondaBinaries(sourceMajor, account);
  throw new PostgresError(
    'binaries-not-found',
    `a logical copy needs pg_dump ${majors.join(' or ')}: install it (on Debian: postgresql-client-${version.major}), or install micromamba, which fetches it`,
  );
}

/**
 * Builds a connection string for the endpoint, without the password. `settings` are session settings in the form
 * `name=value`.
 */
export function buildImportConninfo(
  { host, port, user = DEFAULT_SUPERUSER, database = 'postgres', tls }: Endpoint,
  settings: readonly string[],
): Conninfo {
  return {
    host,
    port: String(port),
    user,
    dbname: database,
    application_name: 'understudy_copy',
    connect_timeout: '30',
    keepalives_idle: '30',
    keepalives_interval: '5',
    keepalives_count: '6',
    tcp_user_timeout: '60000',
    options: ['statement_timeout=0', 'role=none', 'tcp_keepalives_idle=30', ...settings]
      .map(setting => `-c ${setting}`)
      .join(' '),
    ...(tls && 'mode' in tls ? sourceTlsConnectionOptions(tls) : {}),
  };
}

/**
 * Session settings for psql during a restore. Triggers must not fire, because they already fired for these rows on the
 * source server.
 */
const RESTORE_SETTINGS = ['session_replication_role=replica', 'default_transaction_read_only=off'];

/** The paths of tablespaces belong to another machine, and the target may have more keywords than pg_dump knows. */
export const PORTABLE_DUMP_ARGS: readonly string[] = ['--no-tablespaces', '--quote-all-identifiers'];

const PSQL_ARGS = ['-X', '-q', '-v', 'ON_ERROR_STOP=1'];

/**
 * Runs pg_dump, pg_dumpall and psql. If a program fails, the methods throw `clone-failed` with its error output. If the
 * signal is aborted, they throw the signal's reason.
 */
export class DumpProgramRunner {
  readonly #directory: string;
  readonly signal: AbortSignal | undefined;
  readonly #account: OsAccount | null;

  /** Without an `account`, the programs run as this process's user. */
  constructor(directory: string, signal: AbortSignal | undefined, account: OsAccount | null = null) {
    this.#account = account;
    this.#directory = directory;
    this.signal = signal;
  }

  withSignal(signal: AbortSignal): DumpProgramRunner {
    return new DumpProgramRunner(this.#directory, signal, this.#account);
  }

  /** Returns a dump as an SQL script. */
  async dump(name: 'pg_dump' | 'pg_dumpall', from: Endpoint, args: readonly string[]): Promise<string> {
    return (await this.dumpBytes(name, from, ['--encoding=UTF8', ...args])).toString();
  }

  /** Like `dump`, but in the database's own encoding. */
  async dumpBytes(name: 'pg_dump' | 'pg_dumpall', from: Endpoint, args: readonly string[]): Promise<Buffer> {
    const { output, exited } = this.#start(name, from, [], args, Readable.from([]));
    const [chunks] = await Promise.all([output.toArray(), exited]);
    return Buffer.concat(chunks);
  }

  async runScript(to: Endpoint, script: string | Buffer, args: readonly string[] = []): Promise<void> {
    const { output, exited } = this.#start(
      'psql',
      to,
      RESTORE_SETTINGS,
      [...PSQL_ARGS, ...args],
      Readable.from([script]),
    );
    output.resume();
    await exited;
  }

  /** Yields a dump while pg_dump writes it. */
  async *streamDump(from: Endpoint, args: readonly string[]): AsyncGenerator<Buffer> {
    const { output, exited } = this.#start('pg_dump', from, [], args, Readable.from([]));
    // If the consumer gives up, pg_dump fails to write and ends.
    exited.catch(() => undefined);
    yield* output;
    await exited;
  }

  /** Runs pg_restore on a dump in the custom format, without a server. Returns its SQL or its list. */
  async readDump(dump: Buffer, args: readonly string[]): Promise<string> {
    const { output, exited } = this.#start('pg_restore', null, [], ['--file=-', ...args], Readable.from([dump]));
    const [chunks] = await Promise.all([output.toArray(), exited]);
    return Buffer.concat(chunks).toString();
  }

  /** Runs a script while it is produced, and returns what its queries print. If `script` throws, psql's input ends. */
  async runStream(to: Endpoint, script: AsyncIterable<string | Buffer>): Promise<string> {
    const input = Readable.from(script, { objectMode: false });
    // Otherwise the server would finish a long statement, and keep its locks, after psql has been killed.
    const settings = [...RESTORE_SETTINGS, 'client_connection_check_interval=1000', 'synchronous_commit=on'];
    const { output, exited } = this.#start('psql', to, settings, [...PSQL_ARGS, '-At'], input);
    const [chunks] = await Promise.all([output.toArray(), exited]).finally(() => input.destroy());
    if (!input.readableEnded) throw input.errored ?? new PostgresError('clone-failed', 'psql has ended early');
    return Buffer.concat(chunks).toString();
  }

  /** Pipes pg_dump into psql. pg_restore is not used, because pg_restore 18 rejects a newer server. */
  async dumpAndRestore(from: Endpoint, to: Endpoint, dumpArgs: readonly string[]): Promise<void> {
    const dump = this.#start('pg_dump', from, [], [...PORTABLE_DUMP_ARGS, ...dumpArgs], Readable.from([]));
    const restore = this.#start('psql', to, RESTORE_SETTINGS, PSQL_ARGS, dump.output);
    restore.output.resume();
    const restored = restore.exited.then(
      () => dump.output.unpipe().resume(),
      (error: unknown) => {
        dump.output.destroy();
        throw error;
      },
    );
    const failures = (await Promise.allSettled([dump.exited, restored])).flatMap(outcome =>
      outcome.status === 'rejected' ? [outcome.reason as Error] : [],
    );
    this.signal?.throwIfAborted();
    // When one program fails, the other fails too, so report both.
    if (failures.length > 0) throw new PostgresError('clone-failed', failures.map(({ message }) => message).join('; '));
  }

  #start(
    name: string,
    endpoint: Endpoint | null,
    settings: readonly string[],
    args: readonly string[],
    input: Readable,
  ): { output: Readable; exited: Promise<void> } {
    const child = spawn(
      join(this.#directory, name),
      [
        ...(endpoint ? ['--no-password', '--dbname', formatConninfo(buildImportConninfo(endpoint, settings))] : []),
        ...args,
      ],
      {
        ...(this.#account && { ...spawnOptionsForAccount(this.#account), cwd: '/' }),
        env: { ...postgresEnvironment(), PGPASSWORD: endpoint?.password },
        signal: this.signal,
      },
    );
    // Ignore EPIPE: a program that stops reading reports the reason on stderr.
    input.pipe(child.stdin).on('error', () => undefined);
    input.on('error', () => child.stdin.end());
    let stderrTail = '';
    child.stderr.setEncoding('utf8').on('data', (text: string) => {
      stderrTail = (stderrTail + text).slice(-STDERR_TAIL_CHARS);
    });
    const exited = once(child, 'close').then(([code]) => {
      if (code !== 0)
        throw new PostgresError('clone-failed', stderrTail.trim().replaceAll(/\s+/g, ' ') || `${name} was interrupted`);
    });
    return { output: child.stdout, exited };
  }
}
