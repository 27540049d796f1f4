// A short, fixed run of the aged-cluster test. `npm run check -- aged` runs long, random ones.

import { expect, it } from 'vitest';
import { findOrInstallPostgres } from '../../packages/server/src/provision/binaries.ts';
import { UNDERSTUDY_BIN } from '../support/cluster.ts';
import { runAgedCluster } from './run.ts';

it('a cluster matches the model after a switchover and a restore', async () => {
  const failure = await runAgedCluster({
    bin: UNDERSTUDY_BIN,
    provider: 'embedded',
    installation: await findOrInstallPostgres({ provider: 'embedded', postgresMajor: null, binDir: null }),
    consumer: 'pg',
    usesFailoverSlot: false,
    restoreEvery: 2,
    steps: [
      { operation: 'switchover', choice: 1 },
      { operation: 'restore', choice: 0 },
    ],
  });
  expect(failure).toBeNull();
});
