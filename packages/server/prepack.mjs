// Copies the built dashboard and the systemd units, which live elsewhere in a checkout, into the package before it is
// published.
import { cpSync, existsSync, rmSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

const resolvePath = path => fileURLToPath(new URL(path, import.meta.url));

for (const [from, to] of [
  ['../dashboard/dist', 'dist/dashboard'],
  ['../../packaging/systemd', 'dist/systemd'],
]) {
  if (!existsSync(resolvePath(from)))
    throw new Error(`${resolvePath(from)} does not exist: run \`npm run build\` first`);
  rmSync(resolvePath(to), { recursive: true, force: true });
  cpSync(resolvePath(from), resolvePath(to), { recursive: true });
}
