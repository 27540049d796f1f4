import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { primaryOf, TestCluster } from '../support/cluster.ts';
import { run, waitForExit } from '../support/program.ts';
import { DEBIAN_BIN, findPython, has, JDBC_JAR } from '../support/requirements.ts';
import { until } from '../support/wait.ts';
import { CLIENTS_DIRECTORY, DRIVERS, installDrivers } from './drivers.ts';

/**
 * pg_dump and related programs support only servers of their own version or older, so Debian's programs are tested
 * against Debian's server.
 */
const withServerPrograms = has('postgresql-15', 'pg_dump', 'pg_restore');
/** These programs finish before the optimising JIT compiler would pay off. */
const JAVA = ['-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC', '-cp', JDBC_JAR];
const withJava = has('java', 'pgjdbc');
const psycopg2Python = findPython('psycopg2');
const asyncpgPython = findPython('asyncpg', 'psycopg', 'pyodbc', 'sqlalchemy');

describe.runIf(has('psql'))('real clients through the router', () => {
  let cluster: TestCluster;
  let directory: string;

  beforeAll(async () => {
    installDrivers();
    directory = mkdtempSync(join(tmpdir(), 'understudy-clients-'));
    cluster = await TestCluster.start({ replicas: 1, ...(withServerPrograms && { binDir: DEBIAN_BIN }) });
  });
  afterAll(async () => {
    await cluster?.destroy();
    rmSync(directory, { recursive: true, force: true });
  });

  /** Returns the environment that points libpq at the router. */
  const libpq = (): NodeJS.ProcessEnv => {
    const { hostname, port, username, password } = new URL(cluster.url);
    return { PGHOST: hostname, PGPORT: port, PGUSER: username, PGPASSWORD: password, PGDATABASE: 'postgres' };
  };
  const program = async (name: string, ...args: string[]): Promise<string> => {
    const outcome = await run(name, args, { env: libpq(), cwd: directory });
    expect([outcome.code, outcome.stderr]).toEqual([0, expect.any(String)]);
    return outcome.stdout;
  };
  const psql = (...args: string[]): Promise<string> =>
    program('psql', '-XAt', '-v', 'ON_ERROR_STOP=1', ...args.flatMap(sql => ['-c', sql]));

  it.each(DRIVERS)('%s: migrations, pools, transactions, reads after writes, errors, large results', async driver => {
    const outcome = await run(process.execPath, [join(CLIENTS_DIRECTORY, 'drivers', driver), cluster.url]);
    expect([driver, outcome.code, outcome.stdout, outcome.stderr]).toEqual([driver, 0, 'ok\n', expect.any(String)]);
    expect(await psql(`SELECT count(*) FROM "books_${basename(driver, '.mjs')}"`)).toBe('50\n');
  });

  it.each(['kysely.mjs'])('%s: the primary dies halfway, and at most one write has to be checked', async driver => {
    await psql(
      `DROP TABLE IF EXISTS "books_${basename(driver, '.mjs')}"`,
      'DROP TABLE IF EXISTS kysely_migration, kysely_migration_lock',
    );
    const before = await cluster.waitUntilHealthy();
    const child = spawn(process.execPath, [join(CLIENTS_DIRECTORY, 'drivers', driver), cluster.url], {
      env: { ...process.env, FAILOVER: '1' },
    });
    const ended = waitForExit(child, null, 120_000);
    await once(child.stdout as NodeJS.ReadableStream, 'data');
    const { postmasterPid } = primaryOf(before);
    process.kill(postmasterPid as number, 'SIGKILL');
    child.stdin?.end('dead\n');
    const outcome = await ended;
    expect([driver, outcome.code, outcome.stdout, outcome.stderr]).toEqual([driver, 0, 'half way\nok\n', '']);
    await cluster.waitForStatus(
      'the old primary back',
      ({ verdict, term }) => verdict === 'healthy' && term > before.term,
    );
  });

  it.runIf(psycopg2Python !== null)(
    'psycopg2: named cursors, COPY, large objects, read-only transactions, LISTEN',
    async () => {
      const outcome = await run(psycopg2Python!, [join(CLIENTS_DIRECTORY, 'psycopg2_client.py'), cluster.url]);
      expect([outcome.code, outcome.stdout, outcome.stderr]).toEqual([0, 'ok\n', '']);
    },
  );

  it.runIf(withJava)(
    'JDBC: server-prepared statements, batches, fetch size, savepoints, metadata, COPY, time-outs',
    async () => {
      const { hostname, port, username, password } = new URL(cluster.url);
      const args = [
        ...JAVA,
        join(CLIENTS_DIRECTORY, 'Jdbc.java'),
        `jdbc:postgresql://${hostname}:${port}/postgres`,
        username,
        password,
      ];
      const outcome = await run('java', args);
      expect([outcome.code, outcome.stdout, outcome.stderr]).toEqual([0, 'ok\n', '']);
    },
  );

  describe('drivers that cache statement descriptions get the same results as on a plain server while tables change', () => {
    const program = (name: string): string => join(CLIENTS_DIRECTORY, 'migrations', name);
    /** Runs the program against the router and against the primary, and returns both outputs. */
    const collectOutputs = async (
      command: string,
      argsFor: (url: URL) => readonly string[],
    ): Promise<readonly string[]> => {
      const { host, port } = primaryOf(await cluster.waitUntilHealthy());
      const [router, primary] = [new URL(cluster.url), new URL(cluster.url)];
      primary.host = `${host}:${port}`;
      const outputs: string[] = [];
      // Run sequentially, because both runs change the same table.
      for (const url of [router, primary]) {
        const outcome = await run(command, [...argsFor(url)]);
        expect([outcome.code, outcome.stderr]).toEqual([0, '']);
        outputs.push(outcome.stdout);
      }
      return outputs;
    };

    it('pg, postgres.js', async () => {
      const [router, primary] = await collectOutputs(process.execPath, url => [
        program('statement-cache.mjs'),
        url.href,
      ]);
      expect(router).toBe(primary);
    });

    it.runIf(asyncpgPython !== null)('asyncpg, SQLAlchemy, psycopg, ODBC', async () => {
      const [router, primary] = await collectOutputs(asyncpgPython!, url => [program('statement_cache.py'), url.href]);
      expect(router).toBe(primary);
    });

    it.runIf(withJava)('JDBC', async () => {
      const [router, primary] = await collectOutputs('java', ({ host, username, password }) => {
        const address = `jdbc:postgresql://${host}/postgres`;
        return [...JAVA, program('StatementCache.java'), address, username, password, program('steps.txt')];
      });
      expect(router).toBe(primary);
    });
  });

  describe.runIf(withServerPrograms)("PostgreSQL's own programs", () => {
    it('pg_dump and pg_restore reproduce the data', async () => {
      await psql(
        'CREATE DATABASE copy_of',
        `CREATE TABLE dumped (id serial PRIMARY KEY, body text, at timestamptz DEFAULT now());
         INSERT INTO dumped (body) SELECT repeat(chr(65 + i % 26), 200) FROM generate_series(1, 5000) i;
         CREATE VIEW long_ones AS SELECT id FROM dumped WHERE length(body) > 100;
         CREATE FUNCTION twice(int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT $1 * 2';
         SELECT lo_from_bytea(4711, 'large object')`,
      );
      const piped = `${DEBIAN_BIN}/pg_dump -Fc --table dumped --table long_ones | ${DEBIAN_BIN}/pg_restore --dbname copy_of --exit-on-error`;
      await program('bash', '-o', 'pipefail', '-c', piped);
      const digest = "SELECT md5(string_agg(id || body || at, ',' ORDER BY id)) FROM dumped";
      expect(await program('psql', '-XAt', '-d', 'copy_of', '-c', digest)).toBe(await psql(digest));
      // In a parallel dump every worker imports the snapshot of the leader.
      await program(`${DEBIAN_BIN}/pg_dump`, '-Fd', '-j', '3', '-f', 'whole');
      await psql('CREATE DATABASE whole');
      await program(`${DEBIAN_BIN}/pg_restore`, '-j', '3', '-d', 'whole', '--exit-on-error', 'whole');
      expect(await program('psql', '-XAt', '-d', 'whole', '-c', digest)).toBe(await psql(digest));
      const large = "SELECT convert_from(lo_get(4711), 'UTF8')";
      expect(await program('psql', '-XAt', '-d', 'whole', '-c', large)).toBe('large object\n');
    });

    it('pg_basebackup takes a backup that pg_verifybackup accepts', async () => {
      await program(`${DEBIAN_BIN}/pg_basebackup`, '-D', 'backup', '-X', 'stream', '-c', 'fast');
      expect(await program(`${DEBIAN_BIN}/pg_verifybackup`, 'backup')).toContain('successfully verified');
    });

    it('logical decoding: a slot streams changes as they are made', async () => {
      await psql('CREATE TABLE followed (i int PRIMARY KEY)');
      const recvlogical = `${DEBIAN_BIN}/pg_recvlogical`;
      await program(recvlogical, '-d', 'postgres', '--slot', 'followers', '--create-slot', '--plugin', 'test_decoding');
      await psql('INSERT INTO followed SELECT generate_series(1, 3)');
      const end = (await psql('/* understudy:primary */ SELECT pg_current_wal_flush_lsn()')).trim();
      const collectOutputs = await program(
        recvlogical,
        '-d',
        'postgres',
        '--slot',
        'followers',
        '--start',
        '-f',
        '-',
        '--endpos',
        end,
        '--no-loop',
      );
      expect(collectOutputs.match(/table public\.followed: INSERT: i\[integer\]:\d/g)).toHaveLength(3);
      // The walsender may outlive the program, and an active slot cannot be dropped.
      const isActive = "/* understudy:primary */ SELECT active FROM pg_replication_slots WHERE slot_name = 'followers'";
      await until('the slot is free', async () => (await psql(isActive)) === 'f\n');
      await program(recvlogical, '-d', 'postgres', '--slot', 'followers', '--drop-slot');
    });

    it('createdb, vacuumdb, reindexdb, pg_isready and psql meta-commands', async () => {
      await program(`${DEBIAN_BIN}/createdb`, 'made');
      await program(`${DEBIAN_BIN}/vacuumdb`, '--analyze', 'made');
      await program(`${DEBIAN_BIN}/reindexdb`, 'made');
      await program(`${DEBIAN_BIN}/dropdb`, 'made');
      expect(await program(`${DEBIAN_BIN}/pg_isready`)).toContain('accepting connections');
      const script = ['\\d+', '\\df', '\\l', '\\du', '\\timing on', 'select 1;', '\\watch i=0.1 c=2'].slice(0, 6);
      expect(
        (await run('psql', ['-XAt', '-v', 'ON_ERROR_STOP=1'], { env: libpq(), input: `${script.join('\n')}\n` })).code,
      ).toBe(0);
    });
  });
});
