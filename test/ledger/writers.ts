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
import { Script } from './script.ts';

export const COMMITTED = 'committed';

export interface Application {
  /** Stores the token. Resolves to {@link COMMITTED}, or to the error that the application got. */
  write(token: string): Promise<string>;
  /** Makes a script begin its next write in a new process. A stack keeps running. */
  stop(): void;
}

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
 * How a script writes: to both tables in one transaction, to the second in a nested transaction, the same while it
 * ignores an error of the nested one, or to one table without a transaction.
 */
type Shape = 'transaction' | 'nested' | 'caught' | 'autocommit';

/** Returns a writer for each shape, which the script gets as its last argument. */
const inShapes = (
  shapes: readonly Shape[],
  ...[name, software, argv, describe, build]: [...Parameters<typeof fromScript>, build?: () => void]
): Writer[] =>
  shapes.map(shape => ({
    ...fromScript(`${name}-${shape}`, software, [...argv, shape], () => `${describe()}, ${shape}`),
    ...(build && { build }),
  }));

const script = (name: string): string => fileURLToPath(new URL(`drivers/${name}`, import.meta.url));
const { devDependencies } = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'));
const { dependencies } = JSON.parse(readFileSync(join(CLIENTS_DIRECTORY, 'package.json'), 'utf8'));

const compiled = (source: string): string => join(CACHE, `ledger-${source}.out`);

/** Compiles a script, unless its program is newer. `command` lacks the output and the source. */
function compile(source: string, [compiler, ...args]: Command['argv'], ...libraries: string[]): void {
  const builtAtMs = statSync(compiled(source), { throwIfNoEntry: false })?.mtimeMs ?? 0;
  if (builtAtMs > statSync(script(source)).mtimeMs) return;
  mkdirSync(CACHE, { recursive: true });
  const env = { ...process.env, PATH: systemPath(), GO111MODULE: 'off', CGO_ENABLED: '0', GOPATH: DEBIAN_GOPATH };
  execFileSync(compiler, [...args, '-o', compiled(source), script(source), ...libraries], { env });
}

export const DRIVERS: readonly Writer[] = [
  fromScript(
    'pdo',
    { debian: PHP_PACKAGES },
    ['php', script('pdo.php')],
    () => `PDO, PHP ${debianVersion('php8.2-pgsql')}`,
  ),
  fromScript(
    'dbd-pg',
    { debian: ['libdbd-pg-perl'] },
    ['perl', script('dbd-pg.pl')],
    () => `DBD::Pg ${debianVersion('libdbd-pg-perl')}`,
  ),
  fromScript(
    'odbc',
    { debian: ['odbc-postgresql', 'python3-pyodbc'] },
    ['/usr/bin/python3', script('dbapi.py'), 'pyodbc'],
    () => `psqlODBC ${debianVersion('odbc-postgresql')}, pyodbc ${debianVersion('python3-pyodbc')}`,
  ),
  ...['psycopg2', 'psycopg'].map(name =>
    fromScript(
      name,
      { conda: 'python' },
      ['python', script('dbapi.py'), name],
      () => `${name} ${condaVersion('python', name)}`,
    ),
  ),
  fromScript(
    'asyncpg-alone',
    { conda: 'asyncpg' },
    ['python', script('async.py')],
    () => `asyncpg ${condaVersion('asyncpg', 'asyncpg')}`,
  ),
  fromScript(
    'jdbc',
    { debian: ['default-jdk-headless', 'libpostgresql-jdbc-java'] },
    ['java', '-XX:TieredStopAtLevel=1', '-cp', '/usr/share/java/postgresql.jar', script('Jdbc.java')],
    () => `pgJDBC ${debianVersion('libpostgresql-jdbc-java')}`,
  ),
  fromScript(
    'ruby-pg',
    { debian: ['ruby-pg'] },
    ['ruby', script('pg.rb')],
    () => `Ruby's pg ${debianVersion('ruby-pg')}`,
  ),
  fromScript(
    'node-postgres',
    {},
    [process.execPath, script('node.mjs'), 'pg'],
    () => `node-postgres ${devDependencies.pg}`,
  ),
  fromScript(
    'postgres-js',
    {},
    [process.execPath, script('node.mjs'), 'postgres'],
    () => `postgres.js ${devDependencies.postgres}`,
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
const PQXX = join(CACHE, 'libpqxx');

/** The libraries that manage transactions, and may reconnect or repeat by themselves. */
export const LIBRARIES: readonly Writer[] = [
  ...Object.entries(ORMS).flatMap(([name, module]) =>
    inShapes(
      ['nested', 'autocommit'],
      name,
      {},
      [process.execPath, join(CLIENTS_DIRECTORY, 'ledger.mjs'), module],
      () => `${module} ${dependencies[module]}`,
      installDrivers,
    ),
  ),
  ...inShapes(
    ['nested', 'autocommit'],
    'laravel',
    laravel.software,
    ['php', script('laravel.php')],
    () => `Laravel ${debianVersion('php-illuminate-database')}`,
  ),
  ...inShapes(
    ['nested', 'caught'],
    'django',
    { conda: 'python' },
    ['python', script('django-atomic.py')],
    () => `Django ${condaVersion('python', 'django')}`,
  ),
  ...inShapes(
    ['transaction', 'autocommit'],
    'pq',
    { debian: ['golang-go', 'golang-github-lib-pq-dev'] },
    [compiled('pq.go')],
    () => `lib/pq ${debianVersion('golang-github-lib-pq-dev')}`,
    () => compile('pq.go', ['/usr/bin/go', 'build']),
  ),
  ...inShapes(
    ['nested'],
    'pqxx',
    { debian: ['g++'], conda: 'libpqxx' },
    [compiled('pqxx.cpp')],
    () => `libpqxx ${condaVersion('libpqxx', 'libpqxx')}`,
    () =>
      compile('pqxx.cpp', ['g++', `-I${PQXX}/include`, `-L${PQXX}/lib`, `-Wl,-rpath,${PQXX}/lib`], '-lpqxx', '-lpq'),
  ),
];

export const WRITERS: readonly Writer[] = [...DRIVERS, ...LIBRARIES, ...STACKS.map(fromStack)];
