// Copies the built dashboard and the systemd units, which live elsewhere in a checkout, into the package before it is
// published.
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { isDeepStrictEqual } from 'node:util';

const resolvePath = path => fileURLToPath(new URL(path, import.meta.url));

const readTree = root =>
  existsSync(root) &&
  readdirSync(root, { recursive: true })
    .sort()
    .map(name => [name, statSync(join(root, name)).isFile() && readFileSync(join(root, name))]);

for (const [from, to] of [
  ['../dashboard/dist', 'dist/dashboard'],
  ['../../packaging/systemd', 'dist/systemd'],
]) {
  if (!existsSync(resolvePath(from)))
    throw new Error(`${resolvePath(from)} does not exist: run \`npm run build\` first`);
  // Another `npm pack` may be reading the copy.
  if (isDeepStrictEqual(readTree(resolvePath(from)), readTree(resolvePath(to)))) continue;
  rmSync(resolvePath(to), { recursive: true, force: true });
  cpSync(resolvePath(from), resolvePath(to), { recursive: true });
}
