// Runs pg_regress against one address.

import { chmodSync, cpSync, mkdirSync, renameSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import pg from 'pg';
import { run } from '../support/program.ts';
import { BIN_DIRECTORY, PG_REGRESS, type RegressionSuite } from './suite.ts';

const DATABASE = 'regression';
/** The full suite takes minutes on a busy machine. */
const TIMEOUT_MS = 1_800_000;

/** The settings that pg_regress applies when it creates the database itself. */
const SETTINGS: Readonly<Record<string, string>> = {
  lc_messages: 'C',
  lc_monetary: 'C',
  lc_numeric: 'C',
  lc_time: 'C',
  bytea_output: 'hex',
  timezone_abbreviations: 'Default',
};

/** Runs the suite in a new database and moves the output to `outputDirectory`. */
export async function runSuite(
  suite: RegressionSuite,
  tests: readonly string[],
  directory: string,
  address: URL,
  outputDirectory: string,
): Promise<void> {
  await recreateDatabase(address);
  // The output contains this path, so it must be the same for every run.
  const runDirectory = join(directory, 'run');
  rmSync(runDirectory, { recursive: true, force: true });
  rmSync(outputDirectory, { recursive: true, force: true });
  cpSync(suite.inputs, runDirectory, { recursive: true });
  mkdirSync(join(runDirectory, 'results'));
  // The server also writes files to this directory.
  chmodSync(join(runDirectory, 'results'), 0o777);
  const selection = tests.length === 0 ? [`--schedule=${join(runDirectory, 'parallel_schedule')}`] : tests;
  const options = [
    '--use-existing',
    `--host=${address.hostname}`,
    `--port=${address.port}`,
    `--user=${address.username}`,
    `--dbname=${DATABASE}`,
    `--bindir=${BIN_DIRECTORY}`,
    `--dlpath=${suite.libraries}`,
    `--inputdir=${runDirectory}`,
    `--outputdir=${runDirectory}`,
  ];
  const env = { PGPASSWORD: decodeURIComponent(address.password) };
  const { stdout } = await run(PG_REGRESS, [...options, ...selection], {
    cwd: runDirectory,
    env,
    timeoutMs: TIMEOUT_MS,
  });
  process.stderr.write(`${stdout.trim().split('\n').slice(-6).join('\n')}\n`);
  renameSync(runDirectory, outputDirectory);
}

/** Drops the database and roles of an earlier run, and creates the database again. */
async function recreateDatabase(address: URL): Promise<void> {
  const client = new pg.Client({ connectionString: address.href });
  await client.connect();
  await client.query(`drop database if exists ${DATABASE} with (force)`);
  const { rows } = await client.query<{ rolname: string }>(
    `select rolname from pg_roles where rolname like 'regress%'`,
  );
  for (const { rolname } of rows) await client.query(`drop role ${client.escapeIdentifier(rolname)}`);
  await client.query(`create database ${DATABASE} template template0 locale 'C'`);
  for (const [name, value] of Object.entries(SETTINGS))
    await client.query(`alter database ${DATABASE} set ${name} = '${value}'`);
  await client.end();
}
