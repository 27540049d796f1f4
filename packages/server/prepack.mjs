// Copies the built dashboard, the systemd units and the documentation, which live elsewhere in a checkout, into the
// package before it is published.
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { isDeepStrictEqual } from 'node:util';

const resolvePath = path => fileURLToPath(new URL(path, import.meta.url));

/** Returns the files' contents by relative path. Hidden directories, such as the site's tools, are left out. */
function readTree(root, folder = '.') {
  return new Map(
    readdirSync(join(root, folder), { withFileTypes: true }).flatMap(entry => {
      const path = join(folder, entry.name);
      if (!entry.isDirectory()) return [[path, readFileSync(join(root, path))]];
      return entry.name.startsWith('.') ? [] : [...readTree(root, path)];
    }),
  );
}

/** Replaces each link to a file that the package lacks with that file's path in the source repository. */
function unlinkSources(files) {
  for (const [page, content] of files) {
    if (!page.endsWith('.md')) continue;
    const text = String(content).replaceAll(/\[([^\]]*)\]\((\.\.\/[^)#\s]*)[^)\s]*\)/g, (link, label, target) => {
      const path = join(dirname(page), target);
      return files.has(path) ? link : `${label} (\`${join('docs', path)}\` in the source repository)`;
    });
    files.set(page, Buffer.from(text));
  }
  return files;
}

for (const [from, to, adapt = files => files] of [
  ['../dashboard/dist', 'dist/dashboard'],
  ['../../packaging/systemd', 'dist/systemd'],
  ['../../docs', 'dist/docs', unlinkSources],
]) {
  const [source, target] = [resolvePath(from), resolvePath(to)];
  if (!existsSync(source)) throw new Error(`${source} does not exist: run \`npm run build\` first`);
  const files = adapt(readTree(source));
  // Another `npm pack` may be reading the copy.
  if (existsSync(target) && isDeepStrictEqual(files, readTree(target))) continue;
  rmSync(target, { recursive: true, force: true });
  for (const [path, content] of files) {
    mkdirSync(dirname(join(target, path)), { recursive: true });
    writeFileSync(join(target, path), content);
  }
}
