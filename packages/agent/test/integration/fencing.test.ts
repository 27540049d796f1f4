import { mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { DEFAULT_FAILOVER_CONFIG, type MemberReport, type UnsavedEvent } from '@understudy/core/cluster';
import { chownToAccount } from '@understudy/os';
import { DEFAULT_SETTINGS } from '@understudy/postgres/config';
import { PostgresServer } from '@understudy/postgres/instance';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { CREDENTIALS, createSandbox, type Sandbox } from '../../../../test/support/postgres-fixture.ts';
import { until } from '../../../../test/support/wait.ts';
import { createInitialState, createMemberSpec } from '../../../server/src/cluster-dir/members.ts';
import { EmbeddedStore } from '../../../store/src/embedded.ts';
import { Agent } from '../../src/agent.ts';
import { InstalledBinaries } from '../../src/state/installed-binaries.ts';
import { PromisedTermFile } from '../../src/state/promise-file.ts';
import { PromotionMarker } from '../../src/state/promotion-marker.ts';

let sandbox: Sandbox;

beforeAll(async () => {
  sandbox = await createSandbox('embedded');
});

afterAll(async () => {
  await sandbox.close();
});

test('a running primary is fenced exactly once when a newer term is proposed, and its agent keeps running', async () => {
  const { spec } = await sandbox.member('n1');
  const directory = join(sandbox.directory, 'n1');
  await mkdir(directory, { recursive: true, mode: 0o700 });
  await chownToAccount(sandbox.account, directory);
  const durability = { mode: 'quorum', acks: 1, whenAlone: 'continue', acksFrom: 'any-zone', maxLossBytes: 0 } as const;
  const members = [createMemberSpec('n1', '127.0.0.1', spec.settings.port)];
  const store = await EmbeddedStore.create(join(sandbox.directory, 'state.json'), {
    ...createInitialState('main', members, durability),
    creation: { initdb: true, members: 1 },
  });
  const events: UnsavedEvent[] = [];
  let report: MemberReport | null = null;
  store.watch({
    onState: () => undefined,
    onReport: received => {
      report = received;
    },
  });
  const server: PostgresServer = new PostgresServer(spec, exit => agent.onPostmasterExit(exit));
  const agent = new Agent(
    {
      member: 'n1',
      host: '127.0.0.1',
      port: spec.settings.port,
      directory,
      provider: { kind: 'embedded' },
      binaryCopyDirectory: '/var/lib/understudy/bin',
      credentials: CREDENTIALS,
      failover: DEFAULT_FAILOVER_CONFIG,
      postgres: {},
      server: DEFAULT_SETTINGS,
      repository: { fetchBackup: null, fetchWal: null },
      applyDelayMs: 0,
      rebuildsIndexes: true,
      extraIdleIntervalMs: { primary: 0, replica: 0 },
      tls: null,
    },
    {
      store,
      server,
      binaries: new InstalledBinaries(
        spec.provider,
        async () => spec.provider,
        async () => 'unchanged',
      ),
      termPromiseFile: new PromisedTermFile(directory),
      promotionMarker: new PromotionMarker(directory),
      onEvent: event => events.push(event),
      onLeftCluster: () => undefined,
    },
  );
  const running = agent.run();
  const waitUntilOpen = (term: number) =>
    until(`a primary open in term ${term}`, async () => report?.openTerm === term);
  try {
    await waitUntilOpen(1);
    const { revision, state } = store.current;
    const proposal = { term: 2, by: 'n1', trigger: 'operator', atMs: Date.now(), noticedMs: 0 } as const;
    expect((await store.compareAndSwap(revision, { ...state, proposal })).kind).toBe('done');
    await waitUntilOpen(2);
  } finally {
    await agent.stop(10_000);
    await running;
  }
  expect(events.filter(event => event.kind === 'server-fenced')).toHaveLength(1);
  expect(server.pid).toBeNull();
});
