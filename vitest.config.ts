// The test projects and their two tiers. `npm test` runs everything except the files in SLOW, and `npm run test:full`
// runs everything.

import { defineConfig } from 'vitest/config';

const APPS = 'test/apps/apps.test.ts';

/** Files that take long or download other software. Every guarantee must keep a test outside this list. */
const SLOW = [
  'test/e2e/cluster/access*.test.ts',
  'test/e2e/development/*.test.ts',
  'packages/core/test/sim/{many-seeds,mutations,scenarios-standby}.test.ts',
  'packages/router/test/integration/cursors/buffered-cursors.test.ts',
  'packages/router/test/integration/commit-bound.test.ts',
  'packages/router/test/integration/continuity.test.ts',
  'packages/router/test/integration/listener-switchover.test.ts',
  'packages/router/test/integration/lost-commits.test.ts',
  'packages/router/test/integration/lost-locks.test.ts',
  'packages/router/test/integration/lost-session-state.test.ts',
  'packages/router/test/integration/catalog-isolation.test.ts',
  'packages/router/test/integration/read-counts.test.ts',
  'packages/router/test/integration/lanes/shared-reads.test.ts',
  'packages/router/test/integration/failover/*.test.ts',
  'packages/router/test/integration/extensions/real-extensions.test.ts',
  'packages/server/test/integration/archive/{archive,continuity,stop-record}.test.ts',
  'packages/server/test/integration/node/supervisor.test.ts',
  'packages/server/test/integration/postgres/{failures,lifecycle,logical-copy,replication,rewind,same-database}.test.ts',
  'packages/server/test/integration/proxy/explain.test.ts',
  'test/aged/aged.test.ts',
  APPS,
  'test/browser/*.test.ts',
  'test/clients/*.test.ts',
  'test/consistency/*.test.ts',
  'test/e2e/adoption/{adopt,adopt-patroni,adopt-settings,copy-server,release}.test.ts',
  'test/e2e/cluster/{bad-input,broken-replica,defaults,extensions,lost-store,major-upgrade,member-services,minor-upgrade,postgres-providers,published-packages,restart,session-defaults,settings,topologies}.test.ts',
  'test/e2e/disaster-recovery/{backup,copies,point-in-time-restore,restore-machines,standby,standby-machines}.test.ts',
  'test/e2e/testing/*.test.ts',
  'test/e2e/docs/{blog-example,tutorial}.test.ts',
  'test/e2e/failover/{durability,logical-replication}.test.ts',
  'test/e2e/proxy/{clients,external-servers,socket-activation}.test.ts',
  'test/long/*.test.ts',
  'test/machines/*.test.ts',
];

/** Files that fail over under load or need the whole machine. They run one at a time, after all others. */
const SERIAL = [
  'test/e2e/failover/{failover,second-failure,pgbench}.test.ts',
  'test/{chaos,consistency,machines}/*.test.ts',
];

const isQuick = process.env['TEST_TIER'] === 'quick';

interface ProjectOptions {
  readonly exclude?: readonly string[];
  readonly timeoutMs: number;
  readonly isSerial?: boolean;
  readonly isolate?: boolean;
}

function project(name: string, include: string[], options: ProjectOptions) {
  const { exclude = [], timeoutMs, isSerial = false, isolate = true } = options;
  return {
    // Workspace packages resolve to their sources, so that a test never runs an outdated build.
    resolve: { conditions: ['source'] },
    ssr: { resolve: { conditions: ['source'] } },
    test: {
      name,
      include,
      exclude: ['**/node_modules/**', ...exclude, ...(isQuick ? SLOW : [])],
      setupFiles: ['test/support/file-setup.ts'],
      testTimeout: timeoutMs,
      hookTimeout: timeoutMs,
      pool: 'forks' as const,
      // Vitest's default leaves one core free, which on two cores means one file at a time.
      maxWorkers: isSerial ? 1 : '100%',
      isolate,
      sequence: { groupOrder: isSerial ? 1 : 0 },
    },
  };
}

export default defineConfig({
  test: {
    globalSetup: ['test/support/global-setup.ts'],
    projects: [
      project('unit', ['{packages/*,bench,examples/*}/test/**/*.test.ts'], {
        exclude: ['packages/*/test/{integration,sim}/**'],
        timeoutMs: 30_000,
        // Loading the modules again for each file would take longer than the tests.
        isolate: false,
      }),
      project('sim', ['packages/core/test/sim/**/*.test.ts'], { timeoutMs: 600_000 }),
      project('integration', ['packages/*/test/integration/**/*.test.ts'], { timeoutMs: 120_000 }),
      project('e2e', ['test/{e2e,aged,apps,browser,clients,twin}/**/*.test.ts'], {
        exclude: [...SERIAL, APPS],
        timeoutMs: 240_000,
      }),
      project('e2e-serial', SERIAL, { timeoutMs: 240_000, isSerial: true }),
      project('long', ['test/long/*.test.ts'], { timeoutMs: 600_000, isSerial: true }),
      project('apps', [APPS], { timeoutMs: 1_800_000, isSerial: true }),
    ],
  },
});
