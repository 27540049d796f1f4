// A replica whose release hides committed rows after an imported snapshot must export none.

import { expect, it, onTestFinished } from 'vitest';
import { sql } from '../../../../../test/support/postgres-fixture.ts';
import { startReplica, startTestCluster } from '../../../../../test/support/proxy-fixture.ts';

it('G4: a replica of an affected release exports no snapshot until it is promoted or upgraded', async () => {
  const { sandbox, primary, replicas } = await startTestCluster(1);
  onTestFinished(() => sandbox.close());
  const replica = replicas[0]!;
  const { version } = replica.spec.provider;
  const { text } = version;
  const setMinor = (minor: number): void => void Object.assign(version, { text: `${version.major}.${minor}` });
  onTestFinished(() => void Object.assign(version, { text }));
  const exports = (member = replica): Promise<unknown> =>
    sql(member, 'SELECT pg_export_snapshot()').then(
      () => 'exported',
      (error: Error) => error.message,
    );
  const restart = async (minor: number): Promise<void> => {
    await replica.server.stop(20_000);
    setMinor(minor);
    await startReplica(primary, replica, 1);
  };

  // An agent may attach to a server that an older agent has started.
  setMinor(0);
  for (const { server } of [primary, replica]) await server.reconcileConfigFiles();
  expect([await exports(primary), await exports()]).toEqual(['exported', expect.stringContaining('pg_snapshots')]);
  await restart(99);
  expect(await exports()).toBe('exported');
  await restart(0);
  expect(await exports()).toContain('pg_snapshots');
  await replica.server.stopReceivingWal(20_000);
  await replica.server.promote(null, AbortSignal.timeout(60_000));
  expect(await exports()).toBe('exported');
});
