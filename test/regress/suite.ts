// Downloads and builds PostgreSQL's regression suite from Debian's packages.

import { chmodSync, copyFileSync, existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expectSuccess, type ProcessResult, run } from '../support/program.ts';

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
  const suite = { inputs: join(directory, 'regress'), libraries: join(directory, 'libraries') };
  if (existsSync(join(suite.libraries, 'regress.so'))) return suite;
  mkdirSync(join(directory, 'lists/partial'), { recursive: true });
  mkdirSync(suite.inputs, { recursive: true });
  mkdirSync(suite.libraries, { recursive: true });
  chmodSync(directory, 0o755);
  const apt = aptSourceOptions(directory);
  // Ignore errors here, because other configured archives may have no sources. A missing PostgreSQL source fails below.
  await run('apt-get', [...apt, 'update']);
  await downloadSource(directory, apt);
  const archive = readdirSync(directory).find(name => /^postgresql-15_.*\.orig\.tar/.test(name)) ?? '';
  expectSuccess(
    await run('tar', [
      '-xf',
      join(directory, archive),
      '-C',
      suite.inputs,
      '--strip-components=4',
      '--wildcards',
      '*/src/test/regress/*',
    ]),
  );
  await build(directory, suite);
  return suite;
}

/**
 * Returns apt options that use the source archives of the configured repositories, without touching the system's apt
 * state.
 */
function aptSourceOptions(directory: string): string[] {
  const parts = join(directory, 'sources');
  mkdirSync(parts, { recursive: true });
  const [configured, main] = ['/etc/apt/sources.list.d', '/etc/apt/sources.list'];
  const files = [...readdirSync(configured).map(name => join(configured, name)), ...(existsSync(main) ? [main] : [])];
  for (const [i, file] of files.entries()) {
    const extension = /\.(list|sources)$/.exec(file)?.[0];
    // apt ignores files with other extensions.
    if (extension === undefined) continue;
    const text = readFileSync(file, 'utf8')
      .replaceAll(/^Types:.*$/gm, 'Types: deb-src')
      .replaceAll(/^deb(?=\s)/gm, 'deb-src');
    writeFileSync(join(parts, `${i}${extension}`), text);
  }
  return [
    '-o',
    'Dir::Etc::sourcelist=/dev/null',
    '-o',
    `Dir::Etc::sourceparts=${parts}`,
    '-o',
    `Dir::State::lists=${directory}/lists`,
  ];
}

/** Downloads the newest version whose source is available. Security archives do not keep all versions. */
async function downloadSource(directory: string, apt: readonly string[]): Promise<void> {
  const { stdout } = await run('apt-cache', [...apt, 'showsrc', 'postgresql-15']);
  let last: ProcessResult = { code: 1, stdout: '', stderr: 'no archive has the source of postgresql-15' };
  for (const [, version] of stdout.matchAll(/^Version: (.+)$/gm)) {
    last = await run('apt-get', [...apt, 'source', '--download-only', `postgresql-15=${version}`], { cwd: directory });
    if (last.code === 0) return;
  }
  expectSuccess(last);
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
