import { describe, expect, it } from 'vitest';
import {
  computeFreshnessRequirement,
  createRouterConsistencyState,
  createSessionConsistencyState,
  EVENTUAL_CONSISTENCY,
  raiseReadFloor,
  recordCommit,
  recordCommitByOtherWorker,
  recordPrimaryPosition,
  recordPrimaryRead,
  recordProbeSent,
  recordReplicaRead,
  SESSION_CONSISTENCY,
  STRONG_CONSISTENCY,
} from '../../src/routing/index.ts';
import { buildTestView, primaryAt, probePrimary, replicaAt, report, routerAt, topology } from './fixtures.ts';

const NOW = 1000;
const PRIMARY_ONLY = topology([]);

describe('the freshness requirement of a read', () => {
  it('is empty at the eventual and bounded levels, even after a commit', () => {
    const causality = createRouterConsistencyState();
    const session = createSessionConsistencyState();
    recordCommit(causality, session);
    const view = buildTestView([], { causality });
    for (const level of [EVENTUAL_CONSISTENCY, { kind: 'bounded', maxLagMs: 5 }] as const) {
      expect(computeFreshnessRequirement(level, session, view, NOW)).toMatchObject({
        kind: 'floor',
        floor: { lsn: 0n },
      });
    }
  });

  it('waits for the first probe at the strong level, to cover commits from before a router restart', () => {
    const causality = createRouterConsistencyState();
    const view = buildTestView([], { causality });
    expect(computeFreshnessRequirement(STRONG_CONSISTENCY, createSessionConsistencyState(), view, NOW)).toEqual({
      kind: 'pending',
      probeId: 1,
    });
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, createSessionConsistencyState(), view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 0n },
    });
    probePrimary(causality, 50n, PRIMARY_ONLY);
    expect(computeFreshnessRequirement(STRONG_CONSISTENCY, createSessionConsistencyState(), view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { timeline: 1, lsn: 50n },
    });
  });

  it('is met only by a probe sent after the commit, not by one already in flight', () => {
    const causality = routerAt(10n, PRIMARY_ONLY);
    const [writer, reader] = [createSessionConsistencyState(), createSessionConsistencyState()];
    const view = buildTestView([], { causality });
    const inFlightProbe = recordProbeSent(causality.probes);
    recordCommit(causality, writer);
    recordPrimaryPosition(causality, inFlightProbe, primaryAt(90n), PRIMARY_ONLY);
    expect(computeFreshnessRequirement(STRONG_CONSISTENCY, reader, view, NOW)).toEqual({
      kind: 'pending',
      probeId: inFlightProbe + 1,
    });
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, writer, view, NOW)).toEqual({
      kind: 'pending',
      probeId: inFlightProbe + 1,
    });
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, reader, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 0n },
    });
    probePrimary(causality, 100n, PRIMARY_ONLY);
    expect(computeFreshnessRequirement(STRONG_CONSISTENCY, reader, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 100n },
    });
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, writer, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 100n },
    });
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, reader, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 0n },
    });
  });

  it('is the commit bound, but the end of the WAL after a commit through the router', () => {
    const causality = routerAt(10n, PRIMARY_ONLY);
    const probe = (lsn: bigint): bigint => {
      const positions = { ...primaryAt(20n), endOfWal: { timeline: 1, lsn } };
      recordPrimaryPosition(causality, recordProbeSent(causality.probes), positions, PRIMARY_ONLY);
      return causality.floor.lsn;
    };
    expect(probe(30n)).toBe(20n);
    recordCommit(causality, createSessionConsistencyState());
    expect([probe(40n), probe(50n)]).toEqual([40n, 40n]);
  });

  it('is the end of the WAL after a read on a replica that has since been lost', () => {
    const causality = routerAt(10n, PRIMARY_ONLY);
    const session = createSessionConsistencyState();
    recordReplicaRead(replicaAt('n2', 10n, NOW), session);
    const require = () =>
      computeFreshnessRequirement(SESSION_CONSISTENCY, session, buildTestView([], { causality }), NOW);
    expect(require().kind).toBe('pending');
    const positions = { ...primaryAt(10n), endOfWal: { timeline: 1, lsn: 30n } };
    recordPrimaryPosition(causality, recordProbeSent(causality.probes), positions, PRIMARY_ONLY);
    expect(require()).toMatchObject({ floor: { lsn: 30n } });
  });

  it('ignores a probe result that arrives out of order', () => {
    const causality = routerAt(10n, PRIMARY_ONLY);
    const [lost, next] = [recordProbeSent(causality.probes), recordProbeSent(causality.probes)];
    recordPrimaryPosition(causality, next, primaryAt(50n), PRIMARY_ONLY);
    recordPrimaryPosition(causality, lost, primaryAt(40n), PRIMARY_ONLY);
    expect(causality.floor.lsn).toBe(50n);
    expect(causality.probes.lastAnsweredId).toBe(next);
  });

  it('is met by a later probe when one is lost with its connection', () => {
    const causality = routerAt(10n, PRIMARY_ONLY);
    const session = createSessionConsistencyState();
    recordCommit(causality, session);
    recordProbeSent(causality.probes);
    const again = recordProbeSent(causality.probes);
    recordPrimaryPosition(causality, again, primaryAt(60n), PRIMARY_ONLY);
    expect(
      computeFreshnessRequirement(STRONG_CONSISTENCY, session, buildTestView([], { causality }), NOW),
    ).toMatchObject({ kind: 'floor', floor: { lsn: 60n } });
  });

  it('includes the commits of other workers as soon as they are recorded', () => {
    const causality = routerAt(10n, PRIMARY_ONLY);
    recordCommitByOtherWorker(causality);
    expect(
      computeFreshnessRequirement(
        STRONG_CONSISTENCY,
        createSessionConsistencyState(),
        buildTestView([], { causality }),
        NOW,
      ).kind,
    ).toBe('pending');
  });

  it('is raised by a token, never lowered', () => {
    const session = createSessionConsistencyState();
    const view = buildTestView([], { causality: routerAt(0n, PRIMARY_ONLY) });
    raiseReadFloor(session, { timeline: 1, lsn: 70n }, PRIMARY_ONLY);
    raiseReadFloor(session, { timeline: 1, lsn: 30n }, PRIMARY_ONLY);
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, session, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 70n },
    });
  });

  it('includes the position of the primary after a read there, for that session only', () => {
    const causality = routerAt(10n, PRIMARY_ONLY);
    const [reader, other] = [createSessionConsistencyState(), createSessionConsistencyState()];
    recordPrimaryRead(causality, reader);
    const view = buildTestView([], { causality });
    expect(computeFreshnessRequirement(STRONG_CONSISTENCY, other, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 10n },
    });
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, reader, view, NOW).kind).toBe('pending');
    probePrimary(causality, 40n, PRIMARY_ONLY);
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, reader, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 40n },
    });
  });
});

describe('monotonic reads within a session', () => {
  it('keeps the session on its replica until that replica has reported its position', () => {
    const [ahead, behind] = [replicaAt('n2', 50n, NOW), replicaAt('n3', 50n, NOW)];
    const view = buildTestView([ahead, behind]);
    const session = createSessionConsistencyState();
    recordReplicaRead(ahead, session);
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, session, view, NOW)).toMatchObject({
      kind: 'floor',
      requiredReplicaId: 'n2',
    });
    report(behind, 80n, NOW);
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, session, view, NOW)).toMatchObject({
      requiredReplicaId: 'n2',
    });
    report(ahead, 90n, NOW);
    expect(computeFreshnessRequirement(SESSION_CONSISTENCY, session, view, NOW)).toMatchObject({
      kind: 'floor',
      floor: { lsn: 90n },
      requiredReplicaId: null,
    });
  });

  it('does not accept the result of a probe sent before the read', () => {
    const replica = replicaAt('n2', 50n, NOW);
    const session = createSessionConsistencyState();
    const inFlightProbe = recordProbeSent(replica.probes);
    recordReplicaRead(replica, session);
    expect(session.replicaProbeId).toBe(inFlightProbe + 1);
  });

  it('falls back to the position of the primary when the replica is removed or unresponsive', () => {
    for (const gone of ['left', 'silent']) {
      const replica = replicaAt('n2', 50n, NOW);
      const causality = routerAt(10n, PRIMARY_ONLY);
      const view = buildTestView(gone === 'left' ? [] : [replica], { causality });
      const session = createSessionConsistencyState();
      recordReplicaRead(replica, session);
      const later = NOW + view.policy.balance.maxSilenceMs + 1;
      expect(computeFreshnessRequirement(SESSION_CONSISTENCY, session, view, later)).toEqual({
        kind: 'pending',
        probeId: 2,
      });
      probePrimary(causality, 99n, PRIMARY_ONLY);
      expect(computeFreshnessRequirement(SESSION_CONSISTENCY, session, view, later)).toMatchObject({
        kind: 'floor',
        floor: { lsn: 99n },
        requiredReplicaId: null,
      });
    }
  });
});
