// Installs dependencies and builds the packages, so that a fresh checkout can be started or tested. Steps that are up
// to date are skipped. Needs only Node.js and npm. All output goes to stderr, because stdout belongs to the command
// that runs next.
import { spawnSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';

const root = dirname(dirname(fileURLToPath(import.meta.url)));
const stamps = join(root, 'node_modules', '.understudy');

if (Number.parseInt(process.versions.node, 10) < 26) {
  process.stderr.write(`error: Understudy needs Node.js 26 or later; this is ${process.versions.node}.\n`);
  process.exit(1);
}

function run(label, command, args) {
  const startedAt = Date.now();
  process.stderr.write(`${label}…\n`);
  const result = spawnSync(command, args, { cwd: root, stdio: ['ignore', 2, 2] });
  if (result.status !== 0) {
    process.stderr.write(`error: ${label} failed (${command} ${args.join(' ')}).\n`);
    process.exit(1);
  }
  process.stderr.write(`${label}: done in ${((Date.now() - startedAt) / 1000).toFixed(1)} s\n`);
}

const lockDirectory = join(root, '.preparing');
const LOCK_TIMEOUT_MS = 15 * 60_000;

/**
 * Takes the checkout's lock, waiting for it if necessary, so that concurrent commands do not corrupt each other's
 * installation. A lock whose process has exited is removed.
 */
function takeLock() {
  const pidFile = join(lockDirectory, 'pid');
  const deadline = Date.now() + LOCK_TIMEOUT_MS;
  for (let hasLogged = false; ; hasLogged = true) {
    try {
      mkdirSync(lockDirectory);
      writeFileSync(pidFile, String(process.pid));
      break;
    } catch (error) {
      if (error.code !== 'EEXIST') throw error;
    }
    if (isAbandoned(pidFile)) {
      rmSync(lockDirectory, { recursive: true, force: true });
      continue;
    }
    if (!hasLogged) process.stderr.write('Another command is preparing this checkout; waiting for it…\n');
    if (Date.now() > deadline) {
      process.stderr.write(
        `error: another command has been preparing this checkout for too long; if there is none, remove ${lockDirectory}.\n`,
      );
      process.exit(1);
    }
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
  }
  process.on('exit', () => rmSync(lockDirectory, { recursive: true, force: true }));
}

function isAbandoned(pidFile) {
  const pid = existsSync(pidFile) ? Number(readFileSync(pidFile, 'utf8')) : 0;
  // The holder may have just created the directory and not yet written its pid.
  if (pid === 0)
    return Date.now() - (statSync(lockDirectory, { throwIfNoEntry: false })?.mtimeMs ?? Date.now()) > 10_000;
  try {
    return !process.kill(pid, 0);
  } catch (error) {
    return error.code === 'ESRCH';
  }
}

takeLock();

function readStamp(name) {
  const file = join(stamps, name);
  return existsSync(file) ? readFileSync(file, 'utf8') : '';
}

function writeStamp(name, value) {
  mkdirSync(stamps, { recursive: true });
  writeFileSync(join(stamps, name), value);
}

function listFiles(directory) {
  return readdirSync(directory, { withFileTypes: true }).flatMap(entry => {
    if (entry.name === 'node_modules' || entry.name === 'dist') return [];
    const path = join(directory, entry.name);
    return entry.isDirectory() ? listFiles(path) : [path];
  });
}

/** Hashes the names, sizes and modification times of the sources. This is cheap and detects any edit. */
function hashSources(...directories) {
  const hash = createHash('sha256');
  for (const path of directories.flatMap(directory => listFiles(join(root, directory))).sort()) {
    const info = statSync(path);
    hash.update(`${path}\0${info.size}\0${info.mtimeMs}\n`);
  }
  return hash.digest('hex');
}

const lock = createHash('sha256')
  .update(readFileSync(join(root, 'package-lock.json')))
  .digest('hex');
// Linters, test runners and type checks take most of the time, and are not needed just to start a cluster or
// to pack the package.
const needsNoTools = process.env.npm_lifecycle_event === 'prestart' || process.argv.includes('--without-tools');
const withoutTools = `${lock} without tools`;
if (readStamp('installed') !== lock && !(needsNoTools && readStamp('installed') === withoutTools)) {
  // Those tools are the root package's dependencies. The workspaces have what the build needs.
  const omitsTools = needsNoTools && !existsSync(join(root, 'node_modules', 'vitest'));
  const options = ['--prefer-offline', '--no-save', '--no-audit', '--no-fund', '--loglevel=error'];
  // `npm ci` is avoided because it rejects a lock file that lacks another platform's optional package, and registries
  // do not always have those.
  run('Installing dependencies', 'npm', [
    'install',
    '--include=dev',
    ...(omitsTools ? ['--workspaces'] : []),
    ...options,
  ]);
  writeStamp('installed', omitsTools ? withoutTools : lock);
}

const packages = ['sql', 'core', 'wire', 'os', 'postgres', 'router', 'proxy', 'store', 'agent', 'archive', 'server'];
const code = hashSources(...packages.map(name => `packages/${name}`));
if (
  readStamp('built') !== code ||
  packages.some(name => !existsSync(join(root, 'packages', name, 'dist'))) ||
  !existsSync(join(root, 'packages/server/dist/bundle/cli-main.js'))
) {
  const check = needsNoTools ? ['--noCheck'] : [];
  run('Building', process.execPath, [join(root, 'node_modules', 'typescript', 'bin', 'tsc'), '-b', ...check]);
  run('Bundling the programs', process.execPath, [join(root, 'packages/server/build.mjs')]);
  writeStamp('built', code);
}

if (existsSync(join(root, 'packages/dashboard/vite.config.ts'))) {
  const page = hashSources('packages/dashboard');
  if (readStamp('dashboard') !== page || !existsSync(join(root, 'packages/dashboard/dist/index.html'))) {
    run('Building the dashboard', 'npm', ['run', '--silent', 'build', '-w', 'packages/dashboard']);
    writeStamp('dashboard', page);
  }
}
