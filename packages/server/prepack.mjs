// Copies the built dashboard and the systemd units, which live elsewhere in a checkout, into the package before it is
// published.
import { cpSync, existsSync, rmSync } from 'node:fs';
import { fileURLToPath } from 'node:url';

const at = path => fileURLToPath(new URL(path, import.meta.url));

for (const [from, to] of [
  ['../dashboard/dist', 'dist/dashboard'],
  ['../../packaging/systemd', 'dist/systemd'],
]) {
  if (!existsSync(at(from))) throw new Error(`${at(from)} is not there: run \`npm run build\` first`);
  rmSync(at(to), { recursive: true, force: true });
  cpSync(at(from), at(to), { recursive: true });
}
