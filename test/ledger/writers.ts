// The programs that write in the ledger test: the stacks of the application suite, and scripts for drivers and ORMs.

import { execFileSync } from 'node:child_process';
import { closeSync, mkdirSync, openSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { HttpClient } from '../apps/http-client.ts';
import { createSite, type SiteOptions, start, withServer } from '../apps/site.ts';
import { CACHE, condaVersion, debianVersion, type Software } from '../apps/software.ts';
import type { Command, Stack } from '../apps/stack.ts';
import { STACKS } from '../apps/stacks/index.ts';
import { laravel } from '../apps/stacks/laravel.ts';
import { PHP_PACKAGES } from '../apps/stacks/php.ts';
import { CLIENTS_DIRECTORY, installDrivers } from '../clients/drivers.ts';
import { DEBIAN_GOPATH, systemPath } from '../support/requirements.ts';
import { type Application, COMMITTED } from './application.ts';
import { Script } from './script.ts';
import { driveSteps, type StepShape } from './steps.ts';

export interface Writer extends Pick<Stack, 'name' | 'software' | 'describe'> {
  /** Scripts share a database, in which each has a schema. */
  readonly database: string;
  /** Runs after `software` has been installed. */
  readonly build?: () => void;
  /** Creates the tables, and keeps the application running during `work`. */
  run(site: Omit<SiteOptions, 'stack'>, work: (application: Application) => Promise<void>): Promise<void>;
}

const fromStack = (stack: Stack): Writer => ({
  ...stack,
  database: stack.name,
  async run(options, work) {
    const site = { ...options, stack };
    await stack.migrate(createSite(site));
    await withServer(site, async () => {
      const application = await stack.open(new HttpClient(site.httpPort));
      const title = 'Ledger';
      const id = await application.create({ title, text: 'first' });
      await work({
        write: text => application.update({ id, title, text }).then(() => COMMITTED, String),
        stop: () => undefined,
        forgetWrites: async () => void (stack.clearHistorySql && (await site.runAsSuperuser(stack.clearHistorySql))),
      });
    });
  },
});

/** The command is a {@link Script}. It keeps its pool, or its connection for as long as that is open. */
const fromScript = (name: string, software: Software, argv: Command['argv'], describe: () => string): Writer => ({
  name,
  software,
  describe,
  database: 'ledger',
  async run(options, work) {
    const role = options.database.username;
    const tables = ['debits', 'credits'].map(table => `create table ${table} (id serial primary key, token text)`);
    await options.runAsSuperuser(`create schema authorization ${role} ${tables.join(' ')}`);
    const site = { ...options, stack: { software, server: () => ({ argv }) } };
    const log = openSync(site.logFile, 'a');
    const running = new Script(() => start(site, { argv }, ['pipe', 'pipe', log]));
    try {
      await work(running);
    } finally {
      running.stop();
      closeSync(log);
    }
  },
});

/**
 * How a script writes:
 *
 * - `transaction`: to both tables in one transaction.
 * - `nested`: to the second table in a nested transaction.
 * - `autocommit`: to one table without a transaction.
 * - `caught`: two rows of the second table in a savepoint each. After an error there, it goes on with the next row.
 * - `careless`: as `transaction`, but it goes on after each error, and reports what the commit returns. A script that
 *   holds one connection then makes a dependent write without a transaction. A library would give that write a new
 *   connection, so not even a server's crash would stop it.
 * - `careless-autocommit`: to one table, and then the dependent write, both without a transaction.
 */
type Shape = 'transaction' | 'nested' | 'autocommit' | StepShape;

const atRepeatableRead = (writer: Writer): Writer => ({
  ...writer,
  name: `${writer.name}-repeatable`,
  describe: () => `${writer.describe()}, repeatable read`,
  async run(site, work) {
    // As the role's default, the level needs no code in the scripts.
    await site.runAsSuperuser(
      `alter role ${site.database.username} set default_transaction_isolation = 'repeatable read'`,
    );
    await writer.run(site, work);
  },
});

/** The router replays no transaction at REPEATABLE READ, so these also meet its errors with the default settings. */
const withIsolationLevels = (shape: Shape, writer: Writer): Writer[] =>
  shape === 'caught' || shape === 'careless' ? [writer, atRepeatableRead(writer)] : [writer];

/** Returns a writer for each shape, which the script gets as its last argument. */
const inShapes = (
  shapes: readonly Shape[],
  ...[name, software, argv, describe, build]: [...Parameters<typeof fromScript>, build?: () => void]
): Writer[] =>
  shapes.flatMap(shape =>
    withIsolationLevels(shape, {
      ...fromScript(`${name}-${shape}`, software, [...argv, shape], () => `${describe()}, ${shape}`),
      ...(build && { build }),
    }),
  );

/** Returns a writer for each application of steps.ts. The command runs their steps. */
const inSteps = (
  ...[name, software, argv, describe, build]: [...Parameters<typeof fromScript>, build?: () => void]
): Writer[] =>
  (['careless', 'careless-autocommit', 'caught'] as const).flatMap(shape => {
    const writer = fromScript(`${name}-${shape}`, software, argv, () => `${describe()}, ${shape}`);
    return withIsolationLevels(shape, {
      ...writer,
      ...(build && { build }),
      run: (site, work) => writer.run(site, running => work(driveSteps(running, shape))),
    });
  });

/** Returns the writers of a driver that has a script of the same name in ./drivers and in ./drivers/steps. */
const fromDriver = (
  name: string,
  software: Software,
  command: (folder: string) => Command['argv'],
  describe: () => string,
): Writer[] => [
  fromScript(name, software, command(script('')), describe),
  ...inSteps(name, software, command(script('steps/')), describe),
];

const script = (name: string): string => fileURLToPath(new URL(`drivers/${name}`, import.meta.url));
const { devDependencies } = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'));
const { dependencies } = JSON.parse(readFileSync(join(CLIENTS_DIRECTORY, 'package.json'), 'utf8'));

const compiled = (source: string): string => join(CACHE, `ledger-${source.replace('/', '-')}.out`);

/** Compiles a script, unless its program is newer. `command` lacks the output and the source. */
function compile(source: string, [compiler, ...args]: Command['argv'], ...libraries: string[]): void {
  const builtAtMs = statSync(compiled(source), { throwIfNoEntry: false })?.mtimeMs ?? 0;
  if (builtAtMs > statSync(script(source)).mtimeMs) return;
  mkdirSync(CACHE, { recursive: true });
  const env = { ...process.env, PATH: systemPath(), GO111MODULE: 'off', CGO_ENABLED: '0', GOPATH: DEBIAN_GOPATH };
  execFileSync(compiler, [...args, '-o', compiled(source), script(source), ...libraries], { env });
}

export const DRIVERS: readonly Writer[] = [
  ...fromDriver(
    'pdo',
    { debian: PHP_PACKAGES },
    folder => ['php', join(folder, 'pdo.php')],
    () => `PDO, PHP ${debianVersion('php8.2-pgsql')}`,
  ),
  ...fromDriver(
    'dbd-pg',
    { debian: ['libdbd-pg-perl'] },
    folder => ['perl', join(folder, 'dbd-pg.pl')],
    () => `DBD::Pg ${debianVersion('libdbd-pg-perl')}`,
  ),
  ...fromDriver(
    'odbc',
    { debian: ['odbc-postgresql', 'python3-pyodbc'] },
    folder => ['/usr/bin/python3', join(folder, 'dbapi.py'), 'pyodbc'],
    () => `psqlODBC ${debianVersion('odbc-postgresql')}, pyodbc ${debianVersion('python3-pyodbc')}`,
  ),
  ...['psycopg2', 'psycopg'].flatMap(name =>
    fromDriver(
      name,
      { conda: 'python' },
      folder => ['python', join(folder, 'dbapi.py'), name],
      () => `${name} ${condaVersion('python', name)}`,
    ),
  ),
  ...fromDriver(
    'asyncpg-alone',
    { conda: 'asyncpg' },
    folder => ['python', join(folder, 'async.py')],
    () => `asyncpg ${condaVersion('asyncpg', 'asyncpg')}`,
  ),
  ...fromDriver(
    'jdbc',
    { debian: ['default-jdk-headless', 'libpostgresql-jdbc-java'] },
    folder => ['java', '-XX:TieredStopAtLevel=1', '-cp', '/usr/share/java/postgresql.jar', join(folder, 'Jdbc.java')],
    () => `pgJDBC ${debianVersion('libpostgresql-jdbc-java')}`,
  ),
  ...fromDriver(
    'ruby-pg',
    { debian: ['ruby-pg'] },
    folder => ['ruby', join(folder, 'pg.rb')],
    () => `Ruby's pg ${debianVersion('ruby-pg')}`,
  ),
  ...fromDriver(
    'node-postgres',
    {},
    folder => [process.execPath, join(folder, 'node.mjs'), 'pg'],
    () => `node-postgres ${devDependencies.pg}`,
  ),
  fromScript(
    'postgres-js',
    {},
    [process.execPath, script('node.mjs'), 'postgres'],
    () => `postgres.js ${devDependencies.postgres}`,
  ),
  // postgres.js has only a pool, so it runs as the ORMs do.
  ...inShapes(
    ['careless', 'caught'],
    'postgres-js',
    {},
    [process.execPath, join(CLIENTS_DIRECTORY, 'ledger.mjs'), 'postgres'],
    () => `postgres.js ${dependencies.postgres}`,
    installDrivers,
  ),
  ...inShapes(
    ['transaction', 'careless', 'careless-autocommit', 'caught'],
    'psql',
    { debian: ['postgresql-client-15'] },
    ['sh', script('psql.sh')],
    () => `psql ${debianVersion('postgresql-client-15')}`,
  ),
];

const ORMS = {
  drizzle: 'drizzle-orm',
  knex: 'knex',
  kysely: 'kysely',
  'mikro-orm': '@mikro-orm/postgresql',
  prisma: '@prisma/client',
  sequelize: 'sequelize',
  slonik: 'slonik',
  typeorm: 'typeorm',
};
const GO = ['/usr/bin/go', 'build'] as const;
const PQ = { debian: ['golang-go', 'golang-github-lib-pq-dev'] };
const describePq = (): string => `lib/pq ${debianVersion('golang-github-lib-pq-dev')}`;
const PQXX = join(CACHE, 'libpqxx');

/** The libraries that manage transactions, and may reconnect or repeat by themselves. */
export const LIBRARIES: readonly Writer[] = [
  ...Object.entries(ORMS).flatMap(([name, module]) =>
    inShapes(
      ['nested', 'autocommit', 'careless', 'caught'],
      name,
      {},
      [process.execPath, join(CLIENTS_DIRECTORY, 'ledger.mjs'), module],
      () => `${module} ${dependencies[module]}`,
      installDrivers,
    ),
  ),
  ...inShapes(
    ['nested', 'autocommit', 'careless', 'caught'],
    'laravel',
    laravel.software,
    ['php', script('laravel.php')],
    () => `Laravel ${debianVersion('php-illuminate-database')}`,
  ),
  ...inShapes(
    ['nested', 'careless', 'caught'],
    'django',
    { conda: 'python' },
    ['python', script('django-atomic.py')],
    () => `Django ${condaVersion('python', 'django')}`,
  ),
  ...inShapes(
    ['nested', 'autocommit', 'careless', 'caught'],
    'active-record',
    { debian: ['ruby-activerecord', 'ruby-pg'] },
    ['ruby', script('active-record.rb')],
    () => `Active Record ${debianVersion('ruby-activerecord')}`,
  ),
  ...inShapes(['transaction', 'autocommit'], 'pq', PQ, [compiled('pq.go')], describePq, () => compile('pq.go', GO)),
  ...inSteps('pq', PQ, [compiled('steps/pq.go')], describePq, () => compile('steps/pq.go', GO)),
  ...inShapes(
    ['nested', 'careless', 'caught'],
    'pqxx',
    { debian: ['g++'], conda: 'libpqxx' },
    [compiled('pqxx.cpp')],
    () => `libpqxx ${condaVersion('libpqxx', 'libpqxx')}`,
    () =>
      compile('pqxx.cpp', ['g++', `-I${PQXX}/include`, `-L${PQXX}/lib`, `-Wl,-rpath,${PQXX}/lib`], '-lpqxx', '-lpq'),
  ),
];

export const WRITERS: readonly Writer[] = [...DRIVERS, ...LIBRARIES, ...STACKS.map(fromStack)];
