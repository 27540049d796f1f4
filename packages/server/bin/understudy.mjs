#!/usr/bin/env node
// The `understudy` command. Checks the Node.js version, builds the checkout if necessary, and runs the CLI.
import { createRequire } from 'node:module';
import { fileURLToPath } from 'node:url';

const [major, minor] = process.versions.node.split('.').map(Number);
if (major < 20 || (major === 20 && minor < 19)) {
  process.stderr.write(`error: Understudy needs Node.js 20.19 or later; this is ${process.versions.node}.\n`);
  process.stderr.write('what to do: install a newer Node.js from https://nodejs.org.\n');
  process.exit(1);
}

// `import` of a built-in module evaluates all its lazy exports, which takes longer.
const require = createRequire(import.meta.url);
const { existsSync } = require('node:fs');

const bundle = fileURLToPath(new URL('../dist/bundle/cli-main.js', import.meta.url));
const prepare = fileURLToPath(new URL('../../../scripts/prepare.mjs', import.meta.url));

// The published package is already built, but a checkout may not be.
if (!existsSync(bundle)) {
  const { spawnSync } = require('node:child_process');
  const built = existsSync(prepare) && spawnSync(process.execPath, [prepare], { stdio: ['ignore', 2, 2] }).status === 0;
  if (!built || !existsSync(bundle)) {
    process.stderr.write(
      'error: Understudy is not built.\nwhat to do: run `npm install` and `npm start` in the checkout.\n',
    );
    process.exit(1);
  }
}

process.exitCode = 1;
await require(bundle).main();
