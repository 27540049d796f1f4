// Installs the outside software of the application suite. Packages from conda-forge and npm are pinned, and are kept in
// a cache outside the checkout. Debian's packages have the versions of the machine's release.

import { execFileSync, spawnSync } from 'node:child_process';
import { copyFileSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { installFromLockFile } from '../support/install.ts';
import { systemPath } from '../support/requirements.ts';

export const IS_ROOT = process.getuid?.() === 0;

/** PostgreSQL's account cannot enter root's home directory. */
export const CACHE: string = IS_ROOT
  ? '/var/cache/understudy-apps'
  : join(process.env['XDG_CACHE_HOME'] ?? join(homedir(), '.cache'), 'understudy-apps');

const CONDA_ENVIRONMENTS = {
  postgresql: 'postgresql=18.6 pgvector=0.8.1',
  python: 'python=3.12 django=6.0.3 sqlalchemy=2.1.4 alembic=1.18.4 psycopg=3.3.3 psycopg2=2.9.11 gunicorn=25.3.0',
  asyncpg: 'python=3.13 asyncpg=0.31.0 aiohttp=3.14.3',
  suites: 'python=3.11 asyncpg=0.31.0 psycopg=3.3.3 pytest=8.4.2 asgiref=3.11.1 sqlparse=0.5.5 greenlet=3.5.5',
  airflow: 'python=3.13 apache-airflow-core=3.1.8 sqlalchemy=2.0.51 psycopg2=2.9.11 asyncpg=0.31.0',
  libpqxx: 'libpqxx=7.10.5',
  gitea: 'gitea=1.25.5',
  helm: 'kubernetes-helm=4.2.0',
  seaweedfs: 'seaweedfs=4.18',
  nodejs: 'nodejs=22.22.3',
} as const;

type CondaEnvironment = keyof typeof CONDA_ENVIRONMENTS;

export interface Software {
  readonly debian?: readonly string[];
  readonly conda?: CondaEnvironment;
  /** A folder of ./stacks that has a lock file. */
  readonly npm?: string;
}

/** Returns the path of a file or folder in ./stacks. */
export const stackFile = (path: string): string => fileURLToPath(new URL(`stacks/${path}`, import.meta.url));

export const condaBin = (environment: CondaEnvironment): string => join(CACHE, environment, 'bin');

export const nodeModules = (folder: string): string => join(CACHE, folder, 'node_modules');

/** Installs the parts that are missing. Throws with the installer's output. */
export function install({ debian = [], conda, npm }: Software): void {
  const missing = missingDebianPackages(debian);
  if (missing.length > 0) {
    runInstaller('apt-get', 'update');
    runInstaller('apt-get', 'install', '--yes', '--no-install-recommends', ...missing);
  }
  if (conda !== undefined) installCondaEnvironment(conda);
  if (npm === undefined) return;
  mkdirSync(join(CACHE, npm), { recursive: true });
  for (const file of ['package.json', 'package-lock.json'])
    copyFileSync(stackFile(`${npm}/${file}`), join(CACHE, npm, file));
  installFromLockFile(join(CACHE, npm));
}

/** Returns the upstream version of an installed package, or null if the package is not installed. */
export function debianVersion(name: string): string | null {
  const format = '${db:Status-Status} ${source:Upstream-Version}';
  const { stdout } = spawnSync('dpkg-query', ['--show', '--showformat', format, name], { encoding: 'utf8' });
  return /^installed ([^+~]+)/.exec(stdout)?.[1] ?? null;
}

export function condaVersion(environment: CondaEnvironment, name: string): string {
  // The files are named NAME-VERSION-BUILD.json.
  const packages = readdirSync(join(CACHE, environment, 'conda-meta')).map(file => file.split('-'));
  return packages.find(parts => parts.slice(0, -2).join('-') === name)!.at(-2)!;
}

export function npmVersion(folder: string, name: string): string {
  return JSON.parse(readFileSync(join(nodeModules(folder), name, 'package.json'), 'utf8')).version;
}

const missingDebianPackages = (names: readonly string[]): string[] =>
  names.filter(name => debianVersion(name) === null);

function installCondaEnvironment(environment: CondaEnvironment): void {
  const prefix = join(CACHE, environment);
  const specs = CONDA_ENVIRONMENTS[environment];
  const marker = join(prefix, '.understudy-specs');
  if (existsSync(marker) && readFileSync(marker, 'utf8').trim() === specs) return;
  rmSync(prefix, { recursive: true, force: true });
  const channel = ['--override-channels', '--channel', 'conda-forge'];
  runInstaller('micromamba', 'create', '--yes', '--prefix', prefix, ...channel, ...specs.split(' '));
  writeFileSync(marker, specs);
}

function runInstaller(program: string, ...args: string[]): void {
  const env = { ...process.env, PATH: systemPath(), DEBIAN_FRONTEND: 'noninteractive' };
  execFileSync(program, args, { env, stdio: 'pipe', maxBuffer: 1 << 26, timeout: 900_000 });
}
