// npm run check -- node 22 24: the unit tests, and one cluster from its start to its end, under these major versions of
// Node.js. Without a version: under all that are supported.
import { spawnSync } from 'node:child_process';
import { existsSync } from 'node:fs';
import { delimiter, dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';

const SUPPORTED = ['22', '24', '26'];
const root = dirname(dirname(fileURLToPath(import.meta.url)));
const wanted = process.argv.slice(2);
const unknown = wanted.filter(major => !/^\d+$/.test(major));
if (unknown.length > 0) {
  process.stderr.write(`not a major version of Node.js: ${unknown.join(', ')}\n`);
  process.exit(2);
}

/** npm has the binaries of each release as a package for each platform. They stay until node_modules goes. */
function install(major) {
  const name = `node-${process.platform}-${process.arch}`;
  const directory = join(root, 'node_modules', '.cache', `node-${major}`);
  const programs = join(directory, 'node_modules', name, 'bin');
  if (!existsSync(join(programs, 'node'))) {
    const args = ['install', '--prefix', directory, '--no-audit', '--no-fund', '--ignore-scripts', `${name}@${major}`];
    if (spawnSync('npm', args, { stdio: 'inherit' }).status !== 0) process.exit(1);
  }
  return programs;
}

function isFine(major) {
  const programs = install(major);
  const node = join(programs, 'node');
  const env = { ...process.env, PATH: `${programs}${delimiter}${process.env.PATH}`, NO_COLOR: '1' };
  const vitest = (...args) =>
    spawnSync(node, ['node_modules/vitest/vitest.mjs', 'run', ...args], { cwd: root, env, stdio: 'inherit' }).status ===
    0;
  process.stdout.write(`\n== Node.js ${spawnSync(node, ['--version'], { encoding: 'utf8' }).stdout}`);
  const unit = vitest('--project', 'unit');
  const cluster = vitest('--project', 'e2e', 'test/e2e/cluster/up.test.ts');
  process.stdout.write(`== Node.js ${major}: ${unit && cluster ? 'ok' : 'FAILED'}\n`);
  return unit && cluster;
}

const results = (wanted.length > 0 ? wanted : SUPPORTED).map(isFine);
process.exit(results.every(Boolean) ? 0 : 1);
