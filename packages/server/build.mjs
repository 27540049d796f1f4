// Bundles each program, which makes it start faster and use less memory (docs/internals/components.md). Only the
// bundles are published.
import { copyFileSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { build } from 'esbuild';
import { PROGRAMS, programUrl } from './dist/program-url.js';

const dist = join(dirname(fileURLToPath(import.meta.url)), 'dist');
const bundle = join(dist, 'bundle');
/** The package's dependencies are loaded from node_modules on demand. Its development dependencies are bundled. */
const { dependencies, version: packageVersion } = JSON.parse(readFileSync(join(dist, '../package.json'), 'utf8'));

const entryPoint = program => ({ in: fileURLToPath(programUrl(program)), out: program.replaceAll('/', '-') });

/**
 * The AWS SDK is bundled because a pinned dependency would still install the latest release of each of its parts. It
 * gets a file of its own, which only programs that use a bucket load.
 */
const separateAwsSdk = {
  name: 'separate-aws-sdk',
  setup: ({ onResolve }) => onResolve({ filter: /^\.\/aws-sdk\.js$/ }, ({ path }) => ({ path, external: true })),
};

rmSync(bundle, { recursive: true, force: true });
const { metafile } = await build({
  entryPoints: [
    ...[...Object.keys(PROGRAMS), 'testing/index'].map(entryPoint),
    { in: join(dist, '../../archive/dist/storage/aws-sdk.js'), out: 'aws-sdk' },
    { in: join(dist, '../../archive/dist/storage/age-thread.js'), out: 'age-thread' },
  ],
  plugins: [separateAwsSdk],
  // The output is flat and as deep below the package root as the modules, so paths relative to import.meta.url still
  // resolve.
  outdir: bundle,
  bundle: true,
  platform: 'node',
  target: 'node26',
  // Each program is one file without the code that only others use. It is CommonJS, because `import` of a built-in
  // module evaluates all its lazy exports, such as the root certificates of node:tls. A module that is imported
  // dynamically is still evaluated only on demand.
  format: 'cjs',
  supported: { 'dynamic-import': false },
  external: ['pg-native', ...Object.keys(dependencies)],
  // V8 keeps each script's text in memory, with two bytes per character if one comment needs that. Names are kept and
  // lines stay short, for stack traces.
  minifyWhitespace: true,
  lineLimit: 120,
  define: {
    'import.meta.url': 'bundleUrl',
    'process.env.BUNDLED_VERSION': JSON.stringify(packageVersion),
  },
  banner: {
    js: `'use strict'; const bundleUrl = require('node:url').pathToFileURL(__filename).href;`,
  },
  metafile: true,
  logLevel: 'warning',
});
writeFileSync(join(bundle, 'package.json'), '{ "type": "commonjs" }\n');
writeFileSync(
  join(bundle, 'testing-index.mjs'),
  "import testing from './testing-index.js';\n\nexport const { attachCluster, startCluster } = testing;\n",
);
for (const extension of ['d.ts', 'd.mts'])
  copyFileSync(join(dist, 'testing/index.d.ts'), join(bundle, `testing-index.${extension}`));
writeFileSync(join(bundle, 'LICENSES.md'), collectLicenses(Object.keys(metafile.inputs)));

/** Returns the licence texts of the libraries that the files belong to. They must accompany a copy of the code. */
function collectLicenses(files) {
  const directories = new Set(files.flatMap(file => /^.*node_modules\/(?:@[^/]+\/)?[^/]+/.exec(file) ?? []));
  const sections = [...directories].sort().map(directory => {
    const read = name => readFileSync(join(directory, name), 'utf8');
    const { name, version, license } = JSON.parse(read('package.json'));
    // Some libraries have the text at the end of their README.
    const file = readdirSync(directory).find(entry => /^licen[cs]e/i.test(entry));
    const text = file
      ? read(file)
      : read('README.md')
          .split(/^#+ licen[cs]e$/im)
          .at(-1);
    return `## ${name} ${version} (${license})\n\n${text.trim()}\n`;
  });
  return ['# Bundled libraries\n', ...sections].join('\n');
}
