// The router of a standby cluster proves a `bounded` read fresh by comparing LSNs with those of the source.

import type { ReplicaServerReport, SourceClusterReport, Store, StoreListener } from '@understudy/core/cluster';
import { DEFAULT_FAILOVER_CONFIG } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { makeReport, threeMembers } from '../../../store/test/fixture.ts';
import { StoreTopologySource } from '../../src/proxy-process/topology/store-topology.ts';

const ADDRESS = { host: 'a.test', port: 5432 };
const OWN = { timeline: 1, lsn: 1000n, history: [] };
const BRANCH = { timeline: 2, lsn: 900n, history: [{ timeline: 1, endLsn: 800n }] };
const receiver = { applicationName: 'n1', streaming: true, lastMessageAgeMs: 0 };

function replicaAt(walEnd: typeof BRANCH): ReplicaServerReport {
  const { timeline, history, lsn } = walEnd;
  const idle = { receiver: null, replayPaused: false, followsAs: null };
  return { kind: 'replica', timeline, history, receiveLsn: lsn, replayLsn: lsn, walEnd, ...idle };
}

function observe(leader: ReplicaServerReport, wal: typeof BRANCH, faults: SourceClusterReport['faults'] = []) {
  let listener!: StoreListener;
  const store = { watch: (each: StoreListener) => void (listener = each) } as unknown as Store;
  const options = {
    membersDirectory: null,
    confirmation: null,
    quorumReader: { read: () => Promise.resolve({ obstacle: 'there are no servers' }), end: () => undefined },
  };
  const router = new StoreTopologySource(store, DEFAULT_FAILOVER_CONFIG, () => 0, options);
  const samples: bigint[] = [];
  router.onUpstreamPosition(lsn => samples.push(lsn));
  const rule = { term: 7, primary: 'n1', cohort: [], acks: 0, timeline: 1, established: true, before: [] };
  const standby = { source: { hosts: [ADDRESS], user: null, tls: null }, sinceMs: 0 };
  listener.onState({ revision: 1, state: { ...threeMembers(), systemId: '42', rule, standby } });
  const seen = { servers: [{ ...ADDRESS, ...wal, role: 'replica' as const }], newest: { ...wal, ageMs: 0 } };
  const source = { ...seen, faults, ageMs: 0, primarySeenMs: null, endsWithShutdown: null };
  listener.onReport(makeReport('n1', { systemId: '42', server: leader, source }));
  listener.onReport(makeReport('n2', { systemId: '42', server: replicaAt(OWN) }));
  return { samples, readers: router.current().replicas.map(({ id }) => id) };
}

test('the position of a source that the leader follows is used', () => {
  expect(observe(replicaAt(OWN), OWN)).toEqual({ samples: [1000n], readers: ['n1', 'n2'] });
  expect(observe({ ...replicaAt(OWN), receiver }, { ...OWN, lsn: 900n }).samples).toEqual([900n]);
});

test.each([
  ['is on another branch', BRANCH],
  ['was reset to a snapshot', { ...OWN, lsn: 900n }],
])('the position of a source that %s is ignored', (_, wal) => {
  expect(observe(replicaAt(OWN), wal).samples).toEqual([]);
});

test('the position of a replica that its upgraded primary left behind is ignored', () => {
  const identity = { role: 'primary', systemId: '43', major: 18 } as const;
  const fault = { host: 'b.test', port: 5432, code: 'other-version', why: '', identity } as const;
  expect(observe({ ...replicaAt(OWN), receiver }, OWN, [fault]).samples).toEqual([]);
});

test('a member on a branch that the leader has left serves no reads', () => {
  expect(observe({ ...replicaAt(BRANCH), receiver }, BRANCH)).toEqual({ samples: [900n], readers: ['n1'] });
});
