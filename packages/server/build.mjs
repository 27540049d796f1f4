// Bundles each program, which makes it start faster and use less memory (docs/internals/memory.md). The compiled
// modules are kept: tests load them, and they run when there is no bundle.
import { copyFileSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { buildSync } from 'esbuild';

const dist = join(dirname(fileURLToPath(import.meta.url)), 'dist');
const bundle = join(dist, 'bundle');
/** The programs that the command starts as processes or threads. */
const PROGRAMS = ['agent/main', 'proxy/main', 'archive/main', 'proxy/workers/thread', 'testing/guardian'];
/**
 * Understudy's own code and the libraries that every process needs. Other libraries are loaded from node_modules on
 * demand.
 */
const BUNDLED =
  /^(?:\.{0,2}\/|@understudy\/|pg$|pg\/|pg-|pgpass$|postgres-|split2$|xtend$|zod|yaml$|commander$|tar-stream$|hono$|@hono\/)/;

const NAVIGATOR = "const bundleNavigator = { userAgent: 'Node.js' };";

const COMMON = {
  // The output is flat and as deep below the package root as the modules, so paths relative to import.meta.url still
  // resolve.
  outdir: bundle,
  bundle: true,
  platform: 'node',
  target: 'node20',
  external: ['pg-native', ...externals()],
  // V8 keeps each script's text in memory, with two bytes per character if one comment needs that. Names are kept and
  // lines stay short, for stack traces.
  minifyWhitespace: true,
  lineLimit: 120,
  // `pg` checks whether it runs on Cloudflare. On Node.js versions without `navigator`, that check would load all of
  // fetch.
  define: { navigator: 'bundleNavigator' },
  logLevel: 'warning',
};

rmSync(bundle, { recursive: true, force: true });
// The command is split into chunks, so that each subcommand loads only its own code.
buildSync({
  ...COMMON,
  entryPoints: entryPoints(['cli/main']),
  format: 'esm',
  splitting: true,
  outExtension: { '.js': '.mjs' },
  banner: {
    js: `import { createRequire as requireFor } from 'node:module'; const require = requireFor(import.meta.url);
${NAVIGATOR}`,
  },
});
// Each other program is one file without the code that only others use. It is CommonJS, because `import` of a built-in
// module evaluates all its lazy exports, such as the root certificates of node:tls.
buildSync({
  ...COMMON,
  entryPoints: entryPoints([...PROGRAMS, 'testing/index']),
  format: 'cjs',
  define: { ...COMMON.define, 'import.meta.url': 'bundleUrl' },
  banner: {
    js: `'use strict'; const bundleUrl = require('node:url').pathToFileURL(__filename).href;
${NAVIGATOR}`,
  },
});
writeFileSync(join(bundle, 'package.json'), '{ "type": "commonjs" }\n');
// The bundle of the testing API serves `require`, and needs declarations in that format.
copyFileSync(join(dist, 'testing/index.d.ts'), join(bundle, 'testing-index.d.ts'));

function entryPoints(programs) {
  return Object.fromEntries(programs.map(program => [program.replaceAll('/', '-'), join(dist, `${program}.js`)]));
}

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
