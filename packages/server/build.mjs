// Bundles each program into a few files. Resolving and reading about two hundred modules takes a third of a process's
// startup time, and a three-member cluster starts six processes. The compiled modules are kept: tests load them, and
// they run when there is no bundle.
import { readFileSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { buildSync } from 'esbuild';

const dist = join(dirname(fileURLToPath(import.meta.url)), 'dist');
const bundle = join(dist, 'bundle');
const PROGRAMS = ['cli/main', 'agent/main', 'proxy/main', 'archive/main', 'proxy/workers/thread'];
/**
 * Understudy's own code and the libraries that every process needs. Other libraries are loaded from node_modules on
 * demand.
 */
const BUNDLED = /^(?:\.{0,2}\/|@understudy\/|pg$|pg\/|pg-|pgpass$|postgres-|split2$|xtend$|zod|yaml$|commander$)/;

rmSync(bundle, { recursive: true, force: true });
buildSync({
  // The output is flat and as deep below the package root as the modules, so paths relative to import.meta.url still
  // resolve.
  entryPoints: Object.fromEntries(PROGRAMS.map(program => [program.replaceAll('/', '-'), join(dist, `${program}.js`)])),
  outdir: bundle,
  bundle: true,
  splitting: true,
  platform: 'node',
  format: 'esm',
  target: 'node20',
  external: ['pg-native', ...externals()],
  // `pg` checks whether it runs on Cloudflare. On Node.js versions without `navigator`, that check would load all of
  // fetch.
  define: { navigator: '{"userAgent":"Node.js"}' },
  banner: {
    js: "import { createRequire as requireFor } from 'node:module'; const require = requireFor(import.meta.url);",
  },
  logLevel: 'warning',
});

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
