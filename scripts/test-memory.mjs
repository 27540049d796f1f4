// Runs the checks in test/memory under the given major versions of Node.js, and passes the other arguments on.
// Usage: npm run check -- memory [20 24 26] [statements|uploads]
//   [--clients 1000] [--statements 100000] [--protocols simple,unnamed,named]
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { installNode } from './node-release.mjs';

const options = process.argv.slice(2);
const requested = [];
while (/^\d+$/.test(options[0] ?? '')) requested.push(options.shift());
const CHECKS = { statements: 'test/memory/main.ts', uploads: 'test/memory/uploads.ts' };
const files = Object.hasOwn(CHECKS, options[0]) ? [CHECKS[options.shift()]] : Object.values(CHECKS);

const results = (requested.length > 0 ? requested : ['20', '24', '26']).flatMap(major =>
  files.map(file => {
    const args = ['--import', 'tsx', '--conditions=source', file, ...options];
    return spawnSync(join(installNode(major), 'node'), args, { stdio: 'inherit' }).status === 0;
  }),
);
process.exit(results.every(Boolean) ? 0 : 1);
