import { afterAll, afterEach, beforeAll, beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { CREDENTIALS, eventually, sql, type TestMember } from '../../../../../test/support/postgres-fixture.ts';
import { startTestCluster, testProxyOptions, toRoutableServer } from '../../../../../test/support/proxy-fixture.ts';
import { BackendConnection } from '../../../src/backend/connection.ts';
import { CatalogPoller } from '../../../src/catalog/catalog-poller.ts';
import { connectAsRouterRole } from '../../../src/pool/internal-connection.ts';

const SCANNING_BACKENDS = "SELECT pid FROM pg_stat_activity WHERE application_name = 'understudy router'";
const queries = vi.spyOn(BackendConnection.prototype, 'query');
const onUpdate = vi.fn();
let cluster: Awaited<ReturnType<typeof startTestCluster>>;
let replica: TestMember;
let poller: CatalogPoller;

/** Runs SQL on the primary without telling the poller, and waits for a poll. Returns the servers that were scanned. */
async function pollAfter(statements: string): Promise<string> {
  queries.mockClear();
  onUpdate.mockClear();
  await sql(cluster.primary, statements);
  const committedAtMs = performance.now();
  await eventually(async () => poller.confirmChangesUntil(committedAtMs), 'a poll');
  return (queries.mock.contexts as BackendConnection[])
    .filter((_, call) => queries.mock.calls[call]![0].includes('EXECUTE catalog_fingerprint'))
    .map(({ address }) => (address.port === replica.spec.settings.port ? 'replica' : 'primary'))
    .join();
}

beforeAll(async () => {
  cluster = await startTestCluster(1, { autovacuum: 'off' });
  replica = cluster.replicas[0]!;
  await sql(cluster.primary, 'CREATE TABLE t (i int)');
});
afterAll(() => cluster?.sandbox.close());

beforeEach(async () => {
  const router = { user: 'postgres', password: CREDENTIALS.superuser, database: 'postgres' };
  poller = new CatalogPoller({
    servers: () => [toRoutableServer(cluster.primary)],
    replicas: () => [toRoutableServer(replica)],
    open: address => connectAsRouterRole(address, { ...testProxyOptions({}), router }),
    onUpdate,
    onReadability: () => undefined,
  });
  await eventually(
    async () => (await pollAfter('INSERT INTO t VALUES (1)')) === 'replica',
    'only the replica is scanned',
  );
});
afterEach(async () => {
  poller.stop();
  await eventually(async () => (await sql(replica, SCANNING_BACKENDS)).length === 0, 'the connection is closed');
});

test('a schema change that bypasses the router is found by the next poll', async () => {
  await pollAfter('CREATE VIEW replayed AS TABLE t');
  expect(onUpdate).toHaveBeenCalled();
});

test('it is also found if the replica has not replayed it', async () => {
  await sql(replica, 'SELECT pg_wal_replay_pause()');
  onTestFinished(async () => void (await sql(replica, 'SELECT pg_wal_replay_resume()')));
  await pollAfter('SET LOCAL synchronous_commit = off; CREATE VIEW unreplayed AS TABLE t');
  expect(onUpdate).toHaveBeenCalled();
});

test('it is also found if the replica does not respond', async () => {
  const pid = Number((await sql(replica, SCANNING_BACKENDS))[0]?.['pid']);
  process.kill(pid, 'SIGSTOP');
  try {
    for (const name of ['first', 'second', 'third']) {
      await pollAfter(`CREATE VIEW ${name}_unanswered AS TABLE t`);
      expect(onUpdate).toHaveBeenCalled();
    }
  } finally {
    process.kill(pid, 'SIGCONT');
  }
});

test('a parser setting that changes only on the primary is found', async () => {
  await sql(cluster.primary, "ALTER SYSTEM SET TimeZone = 'Asia/Tokyo'");
  await eventually(async () => {
    await pollAfter('INSERT INTO t VALUES (1); SELECT pg_reload_conf()');
    return onUpdate.mock.calls.length > 0;
  }, 'the new setting is found');
});
