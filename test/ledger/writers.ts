// The programs that write in the ledger test: the stacks of the application suite, and a script for each driver.

import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { HttpClient } from '../apps/http-client.ts';
import { createSite, type SiteOptions, withServer } from '../apps/site.ts';
import { condaVersion, debianVersion, type Software } from '../apps/software.ts';
import type { Command, Stack } from '../apps/stack.ts';
import { STACKS } from '../apps/stacks/index.ts';
import { PHP_PACKAGES } from '../apps/stacks/php.ts';

export const COMMITTED = 'committed';

/** Stores the token in one transaction. Resolves to {@link COMMITTED}, or to the error that the application got. */
export type Write = (token: string) => Promise<string>;

export interface Writer extends Pick<Stack, 'name' | 'software' | 'describe'> {
  /** Creates the tables, and keeps the application running during `work`. */
  run(site: Omit<SiteOptions, 'stack'>, work: (write: Write) => Promise<void>): Promise<void>;
}

const fromStack = (stack: Stack): Writer => ({
  ...stack,
  async run(options, work) {
    const site = { ...options, stack };
    await stack.migrate(createSite(site));
    await withServer(site, async () => {
      const application = await stack.open(new HttpClient(site.httpPort));
      const title = 'Ledger';
      const id = await application.create({ title, text: 'first' });
      await work(text => application.update({ id, title, text }).then(() => COMMITTED, String));
    });
  },
});

/** The script gets the token as its last argument, writes it to both tables, and prints the result of a `Write`. */
const fromScript = (name: string, software: Software, argv: Command['argv'], describe: () => string): Writer => ({
  name,
  software,
  describe,
  async run(options, work) {
    const site = createSite({ ...options, stack: { software, server: () => ({ argv }) } });
    for (const table of ['debits', 'credits'])
      await site.runAsSuperuser(
        `set role ${site.database.username}; create table ${table} (id serial primary key, token text)`,
      );
    await work(async token => (await site.run({ argv: [...argv, token] })).trim());
  },
});

const script = (name: string): string => fileURLToPath(new URL(`drivers/${name}`, import.meta.url));
const { devDependencies } = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'));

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

export const WRITERS: readonly Writer[] = [...DRIVERS, ...STACKS.map(fromStack)];
