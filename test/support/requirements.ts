// The one mechanism by which a test declares that it needs more than Node.js and npm.
//
// Each test file runs with a PATH that holds only Node.js, npm and a few POSIX utilities. `has` adds a program to that
// PATH. A test that forgets to declare a program therefore fails on every machine, including its author's.

import { spawnSync } from 'node:child_process';
import {
  accessSync,
  appendFileSync,
  chmodSync,
  constants,
  existsSync,
  mkdtempSync,
  statSync,
  symlinkSync,
} from 'node:fs';
import { machine, tmpdir } from 'node:os';
import { delimiter, join } from 'node:path';

/** Debian does not put the server programs on PATH. Tests that use them expect this major version. */
export const DEBIAN_BIN = '/usr/lib/postgresql/15/bin';
export const LIBFAKETIME = `/usr/lib/${machine()}-linux-gnu/faketime/libfaketimeMT.so.1`;
export const JDBC_JAR = '/usr/share/java/postgresql.jar';
export const DEBIAN_GOPATH = '/usr/share/gocode';

/** Programs that every test may use without declaring them. */
const BASIC_PROGRAMS =
  'npm npx sh bash env cat chmod cp dirname grep head kill ln locale ls mkdir mkfifo mv rm sed seq sleep tail touch true wc'.split(
    ' ',
  );

/** Requirements that are not a program on PATH. */
const CONDITIONS: Readonly<Record<string, () => boolean>> = {
  root: () => process.getuid?.() === 0,
  'loop devices': () => existsSync('/dev/loop-control'),
  'postgresql-15': () => existsSync(join(DEBIAN_BIN, 'postgres')),
  ...Object.fromEntries(
    ['hll', 'hypopg', 'orafce', 'pg_cron', 'pgq', 'pgrouting', 'plpython3u', 'postgis'].map(name => [
      name,
      () => existsSync(`/usr/share/postgresql/15/extension/${name}.control`),
    ]),
  ),
  libfaketime: () => existsSync(LIBFAKETIME),
  pgjdbc: () => existsSync(JDBC_JAR),
  pgx: () => existsSync(join(DEBIAN_GOPATH, 'src/github.com/jackc/pgx')),
  'lib/pq': () => existsSync(join(DEBIAN_GOPATH, 'src/github.com/lib/pq')),
  laravel: () => existsSync('/usr/share/php/Illuminate/Database/autoload.php'),
};

/** `all`: a missing requirement is an error. `none`: every requirement counts as missing. Else missing ones skip. */
const mode = process.env['TEST_REQUIREMENTS'];

/** Returns the machine's PATH, as it was before `restrictPath`. */
export const systemPath = (): string => process.env['TEST_SYSTEM_PATH'] ?? process.env['PATH'] ?? '';

/** Replaces PATH by a new directory with the basic programs. Runs before each test file. */
export function restrictPath(): void {
  const directory = mkdtempSync(join(tmpdir(), 'path-'));
  // PostgreSQL's account runs archive and hook commands with this PATH.
  chmodSync(directory, 0o755);
  process.env['TEST_SYSTEM_PATH'] = systemPath();
  process.env['PATH'] = directory;
  addToPath('node', process.execPath);
  for (const name of BASIC_PROGRAMS) addToPath(name, findPrograms(name)[0]);
}

/** Returns every executable with this name on the machine's PATH, in the order of PATH. */
export function findPrograms(name: string): string[] {
  return systemPath()
    .split(delimiter)
    .map(directory => join(directory, name))
    .filter(isExecutable);
}

/**
 * Returns true if all requirements are met, and makes the programs among them available on PATH. Otherwise records
 * the missing ones for the run's summary and returns false.
 *
 * @param requirements Names of programs, or keys of `CONDITIONS`.
 * @throws If a requirement is missing and `TEST_REQUIREMENTS` is `all`.
 * @example
 * describe.runIf(has('etcd', 'psql'))('three machines', () => {});
 */
export function has(...requirements: readonly string[]): boolean {
  const isMet = (name: string): boolean => CONDITIONS[name]?.() ?? addToPath(name, findPrograms(name)[0]);
  return reportMissing(requirements.filter(name => mode === 'none' || !isMet(name)));
}

/**
 * Like `has`, for tests that run an operating guide's shell commands as root. Those may call any program of the system,
 * so the test file gets the machine's whole PATH back if the requirements are met.
 */
export function hasSystemWith(...requirements: readonly string[]): boolean {
  if (!has('root', ...requirements)) return false;
  process.env['PATH'] = systemPath();
  delete process.env['TEST_SYSTEM_PATH'];
  return true;
}

/** Returns the first python3 on PATH that can import all of `modules`, or null. Reports a miss as `has` does. */
export function findPython(...modules: readonly string[]): string | null {
  const canImport = (python: string): boolean => spawnSync(python, ['-c', `import ${modules.join(', ')}`]).status === 0;
  const python = mode === 'none' ? undefined : findPrograms('python3').find(canImport);
  if (python === undefined) reportMissing([`python3 with ${modules.join(', ')}`]);
  return python ?? null;
}

/** Returns true if nothing is missing. */
export function reportMissing(missing: readonly string[]): boolean {
  if (missing.length === 0) return true;
  if (mode === 'all') throw new Error(`no test may be skipped, but this machine lacks ${missing.join(', ')}`);
  const file = process.env['TEST_MISSING_FILE'];
  if (file === undefined) process.stderr.write(`skipped: tests that need ${missing.join(', ')}\n`);
  else appendFileSync(file, `${missing.join('\n')}\n`);
  return false;
}

/** Returns false if there is no program to add. A PATH that is not restricted stays as it is. */
function addToPath(name: string, program: string | undefined): boolean {
  if (program === undefined) return false;
  const link = join(process.env['PATH']!, name);
  if (process.env['TEST_SYSTEM_PATH'] !== undefined && !existsSync(link)) symlinkSync(program, link);
  return true;
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK);
    return statSync(path).isFile();
  } catch {
    return false;
  }
}
