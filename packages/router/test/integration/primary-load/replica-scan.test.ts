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

const pollUntilOnlyReplicaIsScanned = () =>
  eventually(async () => (await pollAfter('INSERT INTO t VALUES (1)')) === 'replica', 'only the replica is scanned');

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
  await pollUntilOnlyReplicaIsScanned();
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
  await pollAfter('CREATE VIEW unreplayed AS TABLE t');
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

test('one slow scan of the primary does not slow down later polls', async () => {
  const now = performance.now.bind(performance);
  // Only the scan of the primary leaves its transaction open.
  const hasScanned = () => queries.mock.calls.some(([text]) => text.endsWith('EXECUTE catalog_fingerprint'));
  let jumpMs = 0;
  queries.mockClear();
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + (jumpMs ||= hasScanned() ? 1_000 : 0));
  onTestFinished(() => clock.mockRestore());
  await pollAfter('CREATE VIEW slowly_found AS TABLE t');
  expect(jumpMs).toBe(1_000);
  await pollUntilOnlyReplicaIsScanned();
  expect(poller.getReadWaitMs(300)).toBe(300);
});

test('scans return to the replica after its connection was lost', async () => {
  await sql(replica, `SELECT pg_terminate_backend(pid, 30000) FROM (${SCANNING_BACKENDS}) backends`);
  expect(await pollAfter('INSERT INTO t VALUES (1)')).toMatch(/primary$/);
  await pollUntilOnlyReplicaIsScanned();
});

test('a parser setting that changes only on the primary is found', async () => {
  await sql(cluster.primary, "ALTER SYSTEM SET TimeZone = 'Asia/Tokyo'");
  await eventually(async () => {
    await pollAfter('INSERT INTO t VALUES (1); SELECT pg_reload_conf()');
    return onUpdate.mock.calls.length > 0;
  }, 'the new setting is found');
});
