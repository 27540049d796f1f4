// Checks the table tests of the router's three decisions: Stryker makes small changes to the decisions' code, and the
// tests must fail for at least 90 % of the changes. Arguments select decisions: `npm run check -- mutation checkout`.

import { spawnSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { installFromLockFile } from '../support/install.ts';

const MIN_KILLED_PERCENT = 90;

const DECISIONS: Readonly<Record<string, { readonly sources: string[]; readonly tests: string[] }>> = {
  checkout: {
    sources: ['packages/core/src/routing/checkout/*.ts'],
    tests: ['packages/core/test/routing/checkout.test.ts'],
  },
  routing: {
    sources: ['packages/router/src/session/plan/route.ts', 'packages/core/src/routing/choose-server.ts'],
    tests: ['packages/router/test/session/route.test.ts', 'packages/core/test/routing/choose-server.test.ts'],
  },
  continuity: { sources: ['packages/core/src/continuity/*.ts'], tests: ['packages/core/test/continuity/*.test.ts'] },
};

const root = new URL('../..', import.meta.url).pathname;
const directory = join(root, 'test/mutation');
const names = process.argv.length > 2 ? process.argv.slice(2) : Object.keys(DECISIONS);
if (!names.every(name => Object.hasOwn(DECISIONS, name))) {
  process.stderr.write(`usage: npm run check -- mutation [${Object.keys(DECISIONS).join('|')}]...\n`);
  process.exit(2);
}

installFromLockFile(directory);
mkdirSync(join(root, 'test-results'), { recursive: true });
for (const name of names) {
  const { sources, tests } = DECISIONS[name]!;
  const configFile = join(root, 'test-results/stryker.json');
  const config = {
    mutate: sources,
    testRunner: 'vitest',
    plugins: [join(directory, 'node_modules/@stryker-mutator/vitest-runner/dist/src/index.js')],
    vitest: { configFile: 'test/mutation/vitest.config.ts', related: false },
    ignorePatterns: [
      '**',
      '!/package.json',
      '!/tsconfig.base.json',
      '!/packages/{core,router,sql,wire}/**',
      '!/test/mutation/*.ts',
      'dist',
    ],
    // Stryker would load TypeScript's JavaScript API to rewrite this file, and TypeScript 7 has none.
    tsconfigFile: 'none',
    tempDirName: 'test-results/stryker',
    reporters: ['clear-text'],
    clearTextReporter: { logTests: false, reportTests: false },
    thresholds: { high: 100, low: MIN_KILLED_PERCENT, break: MIN_KILLED_PERCENT },
    // A mutant that times out counts as killed, so a slow machine must not cause timeouts.
    timeoutMS: 60_000,
    concurrency: 1,
  };
  writeFileSync(configFile, JSON.stringify(config));
  const stryker = join(directory, 'node_modules/@stryker-mutator/core/bin/stryker.js');
  const env = { ...process.env, MUTATION_TESTS: tests.join() };
  if (spawnSync(process.execPath, [stryker, 'run', configFile], { cwd: root, env, stdio: 'inherit' }).status !== 0)
    process.exitCode = 1;
}
