// Packs `pg-understudy` into a tarball, as it would be published. `npm install -g ./DIR/*.tgz` then installs it.
// Usage: node scripts/pack.mjs DIR
import { spawnSync } from 'node:child_process';
import { mkdirSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

const root = dirname(dirname(fileURLToPath(import.meta.url)));
const [out] = process.argv.slice(2);
if (out === undefined) {
  process.stderr.write('node scripts/pack.mjs DIR\n');
  process.exit(2);
}
const directory = resolve(out);
mkdirSync(directory, { recursive: true });

function run(command, args) {
  const { status } = spawnSync(command, args, {
    cwd: root,
    stdio: ['ignore', 2, 2],
  });
  if (status !== 0) process.exit(1);
}

run(process.execPath, [join(root, 'scripts/prepare.mjs'), '--without-tools']);
run('npm', ['pack', '--silent', '-w', 'packages/server', '--pack-destination', directory]);
