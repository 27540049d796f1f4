// Bundles each program, which makes it start faster and use less memory (docs/internals/memory.md). The compiled
// modules are kept: tests load them, and they run when there is no bundle.
import { createHash } from 'node:crypto';
import { copyFileSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { buildSync } from 'esbuild';

const dist = join(dirname(fileURLToPath(import.meta.url)), 'dist');
const bundle = join(dist, 'bundle');
/** The command and the programs that it starts. */
const PROGRAMS = ['cli/main', 'agent/main', 'proxy/main', 'archive/main', 'proxy/workers/thread', 'testing/guardian'];
/** The command's `variant` for `launch`, as source text. `up --background` is the detached supervisor. */
const CLI_VARIANT =
  "process.argv.filter((arg, i) => (i === 2 ? /^[a-z]+$/ : /^--(background|detach)$/).test(arg)).join(' ')";
/**
 * Understudy's own code and the libraries that every process needs. Other libraries are loaded from node_modules on
 * demand.
 */
const BUNDLED =
  /^(?:\.{0,2}\/|@understudy\/|pg$|pg\/|pg-|pgpass$|postgres-|split2$|xtend$|zod|eventsource-parser$|lru-cache$|yaml$|commander$|picocolors$|tar-stream$|hono$|@hono\/)/;

const flatName = program => program.replaceAll('/', '-');
const entryPoint = (program, suffix = '') => ({ in: join(dist, `${program}.js`), out: flatName(program) + suffix });

rmSync(bundle, { recursive: true, force: true });
buildSync({
  entryPoints: [
    ...PROGRAMS.map(program => entryPoint(program, '-code')),
    entryPoint('startup/launcher'),
    entryPoint('testing/index'),
  ],
  // The output is flat and as deep below the package root as the modules, so paths relative to import.meta.url still
  // resolve.
  outdir: bundle,
  bundle: true,
  platform: 'node',
  target: 'node20',
  // Each program is one file without the code that only others use. It is CommonJS, because only that can use V8's code
  // cache on Node.js 20, and because `import` of a built-in module evaluates all its lazy exports, such as the root
  // certificates of node:tls. A module that is imported dynamically is still evaluated only on demand.
  format: 'cjs',
  supported: { 'dynamic-import': false },
  external: ['pg-native', ...externals()],
  // V8 keeps each script's text in memory, with two bytes per character if one comment needs that. Names are kept and
  // lines stay short, for stack traces.
  minifyWhitespace: true,
  lineLimit: 120,
  // `pg` checks whether it runs on Cloudflare. On Node.js versions without `navigator`, that check would load all of
  // fetch.
  define: { navigator: 'bundleNavigator', 'import.meta.url': 'bundleUrl' },
  banner: {
    js: `'use strict'; const bundleUrl = require('node:url').pathToFileURL(__filename).href;
const bundleNavigator = { userAgent: 'Node.js' };`,
  },
  logLevel: 'warning',
});
for (const program of PROGRAMS) {
  const code = `${flatName(program)}-code.js`;
  const source = `(function (module, require, __filename, __dirname) {${readFileSync(join(bundle, code), 'utf8')}})`;
  // esbuild escapes other characters everywhere but in regular expressions. V8 would need two bytes for each character.
  if (Buffer.byteLength(source) !== source.length) throw new Error(`${code} has a character that is not ASCII`);
  writeFileSync(join(bundle, code), source);
  const digest = createHash('sha256').update(source).digest('hex');
  writeFileSync(
    join(bundle, `${flatName(program)}.js`),
    `const program = { file: require.resolve('./${code}'), digest: '${digest}' };
module.exports = require('./startup-launcher.js').launch(program, ${program === 'cli/main' ? CLI_VARIANT : ''});\n`,
  );
}
writeFileSync(join(bundle, 'package.json'), '{ "type": "commonjs" }\n');
// The bundle of the testing API serves `require`, and needs declarations in that format.
copyFileSync(join(dist, 'testing/index.d.ts'), join(bundle, 'testing-index.d.ts'));

/** Returns the dependencies of Understudy's packages that are not bundled. */
function externals() {
  const names = ['server', 'router', 'wire', 'core'].flatMap(name => {
    const { dependencies, optionalDependencies } = JSON.parse(
      readFileSync(join(dist, '../..', name, 'package.json'), 'utf8'),
    );
    return Object.keys({ ...dependencies, ...optionalDependencies });
  });
  return [...new Set(names)].filter(name => !BUNDLED.test(name));
}
