// Downloads and builds PostgreSQL's regression suite from Debian's packages.

import { chmodSync, copyFileSync, existsSync, mkdirSync, readdirSync } from 'node:fs';
import { join } from 'node:path';
import { getDebianSource } from '../apps/debian-source.ts';
import { expectSuccess, run } from '../support/program.ts';

export const BIN_DIRECTORY = '/usr/lib/postgresql/15/bin';
const LIBRARIES = '/usr/lib/postgresql/15/lib';
/** PostgreSQL's test driver, which Debian ships with the server. */
export const PG_REGRESS: string = join(LIBRARIES, 'pgxs/src/test/regress/pg_regress');

/** The local copy of the regression suite. */
export interface RegressionSuite {
  /** The directory with the SQL, expected output, data and schedule (src/test/regress in the source). */
  readonly inputs: string;
  /** The directory with the C libraries that the tests load. */
  readonly libraries: string;
}

/**
 * Returns the suite, downloading it from the machine's package archive on first use. The tests come from PostgreSQL's
 * source package, and their C functions are built against the development headers.
 */
export async function getSuite(directory: string): Promise<RegressionSuite> {
  const inputs = join(await getDebianSource('postgresql-15', '15'), 'src/test/regress');
  const suite = { inputs, libraries: join(directory, 'libraries') };
  if (existsSync(join(suite.libraries, 'regress.so'))) return suite;
  mkdirSync(suite.libraries, { recursive: true });
  chmodSync(directory, 0o755);
  await build(directory, suite);
  return suite;
}

async function build(directory: string, { inputs, libraries }: RegressionSuite): Promise<void> {
  expectSuccess(await run('apt-get', ['download', 'postgresql-server-dev-15'], { cwd: directory }));
  const headers = readdirSync(directory).find(name => name.startsWith('postgresql-server-dev-15')) ?? '';
  expectSuccess(await run('dpkg-deb', ['-x', join(directory, headers), join(directory, 'headers')]));
  const include = join(directory, 'headers/usr/include/postgresql/15/server');
  const [from, to] = [join(inputs, 'regress.c'), join(libraries, 'regress.so')];
  expectSuccess(await run('cc', ['-O1', '-fPIC', '-shared', '-w', '-I', include, '-I', inputs, '-o', to, from]));
  for (const name of ['refint.so', 'autoinc.so']) copyFileSync(join(LIBRARIES, name), join(libraries, name));
}
