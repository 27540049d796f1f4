// Builds the published package from tsc's output: one CommonJS bundle with all workspace code, an ES module that
// re-exports it, and type declarations for both. There must be only one implementation, because two copies would be two
// routers that do not see each other's commits.

import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { dirname, join, relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build } from 'esbuild';

const dist = join(dirname(fileURLToPath(import.meta.url)), 'dist');
const types = join(dist, 'types');

/**
 * Returns a replacement for the router's parser-library.ts. libpg-query reads its WebAssembly from a file beside it,
 * which an application's bundler would leave behind, so its only use of node:fs gets those bytes instead.
 */
async function embedParser() {
  const entry = createRequire(import.meta.url).resolve('libpg-query');
  const read = (path, encoding) => readFileSync(join(dirname(entry), path), encoding);
  const { outputFiles } = await build({ entryPoints: [entry], bundle: true, platform: 'node', write: false });
  const contents = `/*! libpg-query\n${read('../LICENSE', 'utf8')}*/
    const readFileSync = () => Buffer.from('${read('libpg-query.wasm', 'base64')}', 'base64');
    function evaluate(module, exports, require, __dirname) {\n${outputFiles[0].text}\nreturn module.exports; }
    export function evaluateParserLibrary() {
      const exports = {};
      const modules = { 'node:fs': { readFileSync }, 'node:crypto': require('node:crypto') };
      return evaluate({ exports }, exports, name => modules[name], '');
    }`;
  return { contents };
}

const { metafile } = await build({
  entryPoints: [join(dist, 'index.js')],
  outfile: join(dist, 'index.cjs'),
  bundle: true,
  platform: 'node',
  format: 'cjs',
  target: 'node20',
  external: ['pg', 'pg/*', 'pg-connection-string', 'lru-cache'],
  // CommonJS test runners do not support import().
  supported: { 'dynamic-import': false },
  // import.meta.url is only passed to createRequire, which also accepts a path.
  define: { 'import.meta.url': '__filename' },
  plugins: [{ name: 'embed-parser', setup: ({ onLoad }) => onLoad({ filter: /parser-library\.js$/ }, embedParser) }],
  metafile: true,
});
const names = Object.values(metafile.outputs)
  .flatMap(output => output.exports)
  .concat(parseExportNames(readFileSync(join(dist, 'index.js'), 'utf8')));
const named = [...new Set(names)].filter(name => name !== 'default').sort();
writeFileSync(
  join(dist, 'index.mjs'),
  `import client from './index.cjs';\n\nexport const {\n${named.map(name => `  ${name},\n`).join('')}} = client;\nexport default client.default;\n`,
);

/** Returns the names that a module compiled by tsc exports. */
function parseExportNames(text) {
  const lists = [...text.matchAll(/^export \{([^}]*)\}/gm)].flatMap(([, list]) => list.split(','));
  const aliases = lists.map(item =>
    item
      .trim()
      .split(/\s+as\s+/)
      .at(-1),
  );
  const constants = [...text.matchAll(/^export (?:const|class|function) (\w+)/gm)].map(([, name]) => name);
  return [...aliases, ...constants].filter(name => name !== '');
}

// When this package is installed under the name pg, other packages load pg's internal files from it.
const lib = join(dist, 'lib');
rmSync(lib, { recursive: true, force: true });
mkdirSync(lib);
for (const file of readdirSync(dirname(createRequire(import.meta.url).resolve('pg/lib/utils.js')))) {
  if (file.endsWith('.js'))
    writeFileSync(join(lib, file.replace(/\.js$/, '.cjs')), `module.exports = require('pg/lib/${file}');\n`);
}

// Copy the declarations that are reachable from the entry point, in both module formats.
rmSync(types, { recursive: true, force: true });
const seen = new Set();
const queue = [join(dist, 'index.d.ts')];
for (const file of queue) {
  if (seen.has(file)) continue;
  seen.add(file);
  const text = readFileSync(file, 'utf8').replace(/^\/\/# sourceMappingURL.*$/m, '');
  const specifiers = [...text.matchAll(/\b(?:from|import\()\s*'([^']+)'/g)].map(([, specifier]) => specifier);
  for (const specifier of specifiers) {
    if (specifier.startsWith('.')) queue.push(join(dirname(file), specifier.replace(/\.[jt]s$/, '.d.ts')));
    else if (!/^(?:pg|node:.*)$/.test(specifier))
      throw new Error(`the types of ${relative(dist, file)} need ${specifier}, which is not installed with the client`);
  }
  const to = join(types, relative(dist, file));
  mkdirSync(dirname(to), { recursive: true });
  const asModule = text.replace(/'(\.{1,2}\/[^']+)\.[jt]s'/g, "'$1.mjs'");
  writeFileSync(to.replace(/\.d\.ts$/, '.d.mts'), asModule);
  const asCommonJs = text
    .replace(/'(\.{1,2}\/[^']+)\.[jt]s'/g, "'$1.cjs'")
    .replace(/^import (?:type )?pg from 'pg';$/m, "import pg = require('pg');");
  writeFileSync(to.replace(/\.d\.ts$/, '.d.cts'), asCommonJs);
}
