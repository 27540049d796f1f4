import { describe, expect, it, test } from 'vitest';
import type { ClusterState } from '../../src/cluster/index.ts';
import {
  type AdoptionInputs,
  checkAdoption,
  checkSingleMachineAdoption,
  createAdoptedState,
  type InspectedServer,
  selectSettingsInheritedByReplicas,
} from '../../src/import/index.ts';
import { buildState, memberSpec } from '../failover/view-builder.ts';

const OPTIONS: AdoptionInputs['options'] = {
  member: 'n1',
  host: '10.0.0.1',
  port: 5432,
  superuserRole: 'understudy',
  osAccount: { uid: 100, name: 'postgres' },
  binaries: { major: 15, version: '15.18', directory: '/usr/lib/postgresql/15/bin' },
  directory: '/var/lib/understudy/n1',
  canEnterDirectory: true,
  hasTls: false,
  isDelayedReplica: false,
  promisedTerm: 0,
};

const SETTINGS = {
  port: '5432',
  wal_level: 'replica',
  hot_standby: 'on',
  fsync: 'on',
  synchronous_commit: 'on',
  max_wal_senders: '10',
  max_replication_slots: '10',
  wal_log_hints: 'on',
  archive_mode: 'off',
  ssl: 'off',
  logging_collector: 'off',
};

function found(
  change: Partial<InspectedServer> = {},
  settings: Readonly<Record<string, string>> = {},
): InspectedServer {
  return {
    replication: { kind: 'primary', timeline: 3, senders: [] },
    major: 15,
    version: '15.18',
    systemId: '42',
    dataDirectory: '/var/lib/postgresql/15/main',
    isMountPoint: false,
    owner: { uid: 100, name: 'postgres' },
    slots: [],
    patroniSessionCount: 0,
    superuserState: 'absent',
    configErrors: [],
    unreachableReason: null,
    autoStartFile: null,
    ...change,
    settings: { ...SETTINGS, ...settings },
  };
}

/** A replica whose WAL ends at `lsn`, on timeline 3 by default. */
const replica = (lsn: bigint | null, timeline = 3): Partial<InspectedServer> => ({
  replication: {
    kind: 'replica',
    timeline,
    walEnd: lsn === null ? null : { timeline, lsn, history: HISTORY },
    isStreaming: true,
  },
});

const HISTORY = [
  { timeline: 1, endLsn: 100n },
  { timeline: 2, endLsn: 200n },
];
const STATE_WITH_PRIMARY: ClusterState = buildState({ rule: { ...buildState().rule!, primary: 'n9', timeline: 3 } });
const LEADER: AdoptionInputs['clusterPrimary'] = {
  kind: 'reachable',
  systemId: '42',
  walEnd: { timeline: 3, lsn: 500n, history: HISTORY },
};

const check = (change: Partial<AdoptionInputs> = {}): readonly string[] =>
  checkAdoption({ server: found(), options: OPTIONS, state: null, clusterPrimary: null, ...change }).map(
    ({ level, message }) => `${level}: ${message}`,
  );

const blockers = (change: Partial<AdoptionInputs>): readonly string[] =>
  check(change).filter(line => line.startsWith('stop'));

describe('checkAdoption', () => {
  it('finds no blocker on a healthy server', () => {
    expect(check()).toEqual([
      'ok: It is a primary on timeline 3, system identifier 42.',
      'ok: PostgreSQL 15.18; the programs in /usr/lib/postgresql/15/bin fit.',
    ]);
    expect(blockers({ server: found(replica(500n)), state: STATE_WITH_PRIMARY, clusterPrimary: LEADER })).toEqual([]);
  });

  it.each<[string, Partial<AdoptionInputs>, RegExp]>([
    [
      'of another major version',
      { server: found({ major: 14, version: '14.9' }) },
      /^stop: It is PostgreSQL 14\.9, and/,
    ],
    ['owned by another account', { server: found({ owner: { uid: 7, name: 'pg' } }) }, /belongs to the account pg/],
    [
      'whose account cannot reach its member',
      { options: { ...OPTIONS, canEnterDirectory: false } },
      /cannot enter \/var\/lib\/understudy\/n1/,
    ],
    ['run by Patroni', { server: found({ patroniSessionCount: 2 }) }, /^stop: Patroni runs this server/],
    [
      'that another tool may promote',
      { server: found({}, { promote_trigger_file: '/tmp/x' }) },
      /promote_trigger_file/,
    ],
    [
      'that listens elsewhere',
      { server: found({ unreachableReason: 'ECONNREFUSED' }) },
      /cannot be reached at 10\.0\.0\.1:5432/,
    ],
    ['on another port', { server: found({}, { port: '5433' }) }, /listens on port 5433/],
    [
      'whose configured superuser is not a superuser',
      { server: found({ superuserState: 'not-superuser' }) },
      /not a superuser/,
    ],
    [
      'with an error in its files',
      { server: found({ configErrors: ['pg_hba.conf line 3: x'] }) },
      /pg_hba\.conf line 3/,
    ],
    [
      'whose wal_level does not allow streaming',
      { server: found({}, { wal_level: 'minimal' }) },
      /wal_level is minimal/,
    ],
    ['with too few WAL senders', { server: found({}, { max_wal_senders: '3' }) }, /max_wal_senders is 3/],
    [
      'with too few replication slots',
      { server: found({}, { max_replication_slots: '2' }) },
      /max_replication_slots is 2/,
    ],
    [
      'that is a primary but is configured as a delayed replica',
      { options: { ...OPTIONS, isDelayedReplica: true } },
      /applyDelayMs is set/,
    ],
    [
      'that is a delayed replica',
      {
        server: found(replica(500n), { recovery_min_apply_delay: '60000' }),
        state: STATE_WITH_PRIMARY,
        clusterPrimary: LEADER,
      },
      /60000 ms/,
    ],
    [
      'beside another primary',
      { state: STATE_WITH_PRIMARY },
      /n9 is the primary of this cluster, and this server is a primary, too/,
    ],
    ['of another cluster', { state: buildState({ systemId: '7' }) }, /system identifier 7; this server has 42/],
    [
      'that was promoted meanwhile',
      { state: buildState({ systemId: '42' }) },
      /knows n1 on timeline 4, and it writes timeline 3/,
    ],
    [
      'while other members are creating a cluster',
      { state: buildState({ rule: null, systemId: null }) },
      /have started to create a new cluster/,
    ],
    ['a replica before its primary', { server: found(replica(500n)) }, /there is no cluster in etcd yet/],
    [
      'a replica of another cluster',
      { server: found(replica(500n)), state: buildState({ systemId: '7' }), clusterPrimary: LEADER },
      /They are|system identifier 7/,
    ],
    [
      'a replica under the name of the primary',
      { server: found(replica(500n)), state: buildState(), clusterPrimary: null },
      /knows n1 as its primary/,
    ],
    [
      'a replica whose login the primary rejects',
      {
        server: found(replica(500n)),
        state: STATE_WITH_PRIMARY,
        clusterPrimary: { kind: 'unreachable', reason: 'no entry' },
      },
      /n9 does not accept replication connections: no entry/,
    ],
    [
      'a replica of another system',
      {
        server: found(replica(500n)),
        state: STATE_WITH_PRIMARY,
        clusterPrimary: { ...LEADER, systemId: '8' } as never,
      },
      /identifier 8/,
    ],
    [
      'a replica that has diverged',
      { server: found(replica(300n, 2)), state: STATE_WITH_PRIMARY, clusterPrimary: LEADER },
      /not part of the history of n9/,
    ],
    [
      'a replica on a newer timeline',
      { server: found(replica(600n, 5)), state: STATE_WITH_PRIMARY, clusterPrimary: LEADER },
      /not part of the history of n9/,
    ],
    [
      'a replica that is still replaying',
      { server: found(replica(null)), state: STATE_WITH_PRIMARY, clusterPrimary: LEADER },
      /Where its WAL ends is not known/,
    ],
    [
      'a replica during an election',
      {
        server: found(replica(500n)),
        state: { ...STATE_WITH_PRIMARY, proposal: { ...STATE_WITH_PRIMARY.proposal!, term: 8 } },
        clusterPrimary: LEADER,
      },
      /A failover or switchover is in progress/,
    ],
    [
      'a replica that has promised a higher term',
      {
        server: found(replica(500n)),
        state: STATE_WITH_PRIMARY,
        clusterPrimary: LEADER,
        options: { ...OPTIONS, promisedTerm: 9 },
      },
      /has seen a later failover or switchover/,
    ],
  ])('refuses a server: %s', (_what, change, expected) => {
    const refused = blockers(change);
    expect(refused).toHaveLength(1);
    expect(refused[0]).toMatch(expected);
  });

  it('accepts a replica that has streamed past the position that the primary reported', () => {
    expect(blockers({ server: found(replica(700n)), state: STATE_WITH_PRIMARY, clusterPrimary: LEADER })).toEqual([]);
  });

  it('lists warnings and notes, most severe first', () => {
    const results = check({
      server: found(
        {
          replication: {
            kind: 'primary',
            timeline: 3,
            senders: [{ name: 'r1', address: '10.0.0.2', state: 'streaming' }],
          },
          isMountPoint: true,
          autoStartFile: '/etc/postgresql/15/main/start.conf',
          slots: [
            { name: 'cdc', kind: 'logical', active: true, failover: false },
            { name: 'r1', kind: 'physical', active: true, failover: false },
          ],
        },
        {
          synchronous_standby_names: 'r1',
          synchronous_commit: 'local',
          ssl: 'on',
          wal_log_hints: 'off',
          data_checksums: 'off',
        },
      ),
      options: { ...OPTIONS, hasTls: true },
    });
    const levels = results.map(line => line.split(':')[0]);
    expect(levels).toEqual(
      levels.toSorted(
        (a, b) => ['stop', 'warn', 'note', 'ok'].indexOf(a!) - ['stop', 'warn', 'note', 'ok'].indexOf(b!),
      ),
    );
    for (const pattern of [
      /^warn: .*mount point/,
      /^warn: Logical slots .*cdc/,
      /^warn: synchronous_standby_names is r1/,
      /^warn: synchronous_commit was local/,
      /^warn: Its certificate becomes/,
      /^note: wal_log_hints is off/,
      /^note: Physical slots of others: r1/,
      /^note: Replicas that stream from it: r1 \(10\.0\.0\.2\)/,
      /^note: .*start\.conf makes Debian start it/,
    ])
      expect(
        results.some(line => pattern.test(line)),
        String(pattern),
      ).toBe(true);
  });

  it('allows resuming an interrupted adoption, and adopting again after a release', () => {
    const begun = buildState({ rule: { ...buildState().rule!, timeline: 3 } });
    expect(blockers({ state: begun })).toEqual([]);
    const released = buildState({ systemId: '7', released: { atMs: 0, done: ['n1'] } });
    expect(blockers({ state: released })).toEqual([]);
  });
});

test('an adopted cluster starts above every proposed or promised term, without synchronous standbys', () => {
  const durability = buildState().durability;
  const begin = (before: ClusterState | null, promisedTerm: number): ClusterState =>
    createAdoptedState(before, {
      name: 'shop',
      spec: memberSpec('n1'),
      durability,
      systemId: '42',
      timeline: 3,
      promisedTerm,
      atMs: 5,
    });
  expect(begin(null, 0)).toMatchObject({
    systemId: '42',
    rule: { term: 1, primary: 'n1', cohort: [], acks: 0, timeline: 3, established: true },
  });
  const again = begin(buildState({ released: { atMs: 0, done: [] } }), 3);
  expect(again.rule?.term).toBe(8);
  expect(again.released).toBeUndefined();
  expect(Object.keys(again.members)).toEqual(['n1']);
  expect(begin(buildState(), 11).rule?.term).toBe(12);
});

describe('adoption on a single machine', () => {
  const fileSettings = { data_directory: '/data', timezone: 'Asia/Tokyo', cluster_name: '15/main' };
  const worst = (server: InspectedServer, isConfigCopied: boolean): string | undefined =>
    checkSingleMachineAdoption(server, OPTIONS, { fileSettings, isConfigCopied, isHbaCopied: true })[0]?.level;

  it('refuses a server whose replicas would use its data directory', () =>
    expect([worst(found(), true), worst(found(), false)]).toEqual(['stop', 'warn']));
  it('refuses a replica', () => expect(worst(found(replica(300n)), false)).toBe('stop'));
  it('passes on only the settings that servers can share', () =>
    expect(selectSettingsInheritedByReplicas(fileSettings)).toEqual({ timezone: 'Asia/Tokyo' }));
});
