// Runs `npm run check -- suites` as part of the full tier.

import { fileURLToPath } from 'node:url';
import { test } from 'vitest';
import { expectSuccess, run } from '../support/program.ts';
import { has, systemPath } from '../support/requirements.ts';

const TIMEOUT_MS = 3_600_000;

test.runIf(has('root', 'apt-get', 'micromamba', 'postgresql-15'))(
  'outside test suites give the same results through the router',
  async () => {
    const main = fileURLToPath(new URL('../suites/main.ts', import.meta.url));
    const options = { env: { PATH: systemPath() }, timeoutMs: TIMEOUT_MS };
    expectSuccess(await run(process.execPath, ['--import', 'tsx', '--conditions=source', main], options));
  },
  TIMEOUT_MS,
);
