import { describe, expect, it } from 'vitest';
import {
  EVENTUAL,
  newRouterCausality,
  newSessionCausality,
  noteCommit,
  noteCommitElsewhere,
  noteFloor,
  notePrimaryRead,
  noteReplicaRead,
  noteToken,
  probeSent,
  requirement,
  SESSION,
  STRONG,
} from '../../src/routing/index.ts';
import { askPrimary, replicaAt, report, routerAt, topology, viewOf } from './fixtures.ts';

const NOW = 1000;
const ALONE = topology([]);

describe('the freshness requirement of a read', () => {
  it('is empty at the eventual and bounded levels, even after a commit', () => {
    const causality = newRouterCausality();
    const session = newSessionCausality();
    noteCommit(causality, session);
    const view = viewOf([], { causality });
    for (const level of [EVENTUAL, { kind: 'bounded', maxLagMs: 5 }] as const) {
      expect(requirement(level, session, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 0n } });
    }
  });

  it('waits for the first probe at the strong level, to cover commits from before a router restart', () => {
    const causality = newRouterCausality();
    const view = viewOf([], { causality });
    expect(requirement(STRONG, newSessionCausality(), view, NOW)).toEqual({ kind: 'pending', mark: 1 });
    expect(requirement(SESSION, newSessionCausality(), view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 0n } });
    askPrimary(causality, 50n, ALONE);
    expect(requirement(STRONG, newSessionCausality(), view, NOW)).toMatchObject({ kind: 'floor', floor: { timeline: 1, lsn: 50n } });
  });

  it('is met only by a probe sent after the commit, not by one already in flight', () => {
    const causality = routerAt(10n, ALONE);
    const [writer, reader] = [newSessionCausality(), newSessionCausality()];
    const view = viewOf([], { causality });
    const underWay = probeSent(causality.probes);
    noteCommit(causality, writer);
    noteFloor(causality, underWay, { timeline: 1, lsn: 90n }, ALONE);
    expect(requirement(STRONG, reader, view, NOW)).toEqual({ kind: 'pending', mark: underWay + 1 });
    expect(requirement(SESSION, writer, view, NOW)).toEqual({ kind: 'pending', mark: underWay + 1 });
    expect(requirement(SESSION, reader, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 0n } });
    askPrimary(causality, 100n, ALONE);
    expect(requirement(STRONG, reader, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 100n } });
    expect(requirement(SESSION, writer, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 100n } });
    expect(requirement(SESSION, reader, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 0n } });
  });

  it('ignores a probe result that arrives out of order', () => {
    const causality = routerAt(10n, ALONE);
    const [lost, next] = [probeSent(causality.probes), probeSent(causality.probes)];
    noteFloor(causality, next, { timeline: 1, lsn: 50n }, ALONE);
    noteFloor(causality, lost, { timeline: 1, lsn: 40n }, ALONE);
    expect(causality.floor.lsn).toBe(50n);
    expect(causality.probes.answered).toBe(next);
  });

  it('is met by a later probe when one is lost with its connection', () => {
    const causality = routerAt(10n, ALONE);
    const session = newSessionCausality();
    noteCommit(causality, session);
    probeSent(causality.probes);
    const again = probeSent(causality.probes);
    noteFloor(causality, again, { timeline: 1, lsn: 60n }, ALONE);
    expect(requirement(STRONG, session, viewOf([], { causality }), NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 60n } });
  });

  it('includes the commits of other workers as soon as they are recorded', () => {
    const causality = routerAt(10n, ALONE);
    noteCommitElsewhere(causality);
    expect(requirement(STRONG, newSessionCausality(), viewOf([], { causality }), NOW).kind).toBe('pending');
  });

  it('is raised by a token, never lowered', () => {
    const session = newSessionCausality();
    const view = viewOf([], { causality: routerAt(0n, ALONE) });
    noteToken(session, { timeline: 1, lsn: 70n }, ALONE);
    noteToken(session, { timeline: 1, lsn: 30n }, ALONE);
    expect(requirement(SESSION, session, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 70n } });
  });

  it('includes the position of the primary after a read there, for that session only', () => {
    const causality = routerAt(10n, ALONE);
    const [reader, other] = [newSessionCausality(), newSessionCausality()];
    notePrimaryRead(causality, reader);
    const view = viewOf([], { causality });
    expect(requirement(STRONG, other, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 10n } });
    expect(requirement(SESSION, reader, view, NOW).kind).toBe('pending');
    askPrimary(causality, 40n, ALONE);
    expect(requirement(SESSION, reader, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 40n } });
  });
});

describe('monotonic reads within a session', () => {
  it('keeps the session on its replica until that replica has reported its position', () => {
    const [ahead, behind] = [replicaAt('n2', 50n, NOW), replicaAt('n3', 50n, NOW)];
    const view = viewOf([ahead, behind]);
    const session = newSessionCausality();
    noteReplicaRead(ahead, session);
    expect(requirement(SESSION, session, view, NOW)).toMatchObject({ kind: 'floor', onlyReplica: 'n2' });
    report(behind, 80n, NOW);
    expect(requirement(SESSION, session, view, NOW)).toMatchObject({ onlyReplica: 'n2' });
    report(ahead, 90n, NOW);
    expect(requirement(SESSION, session, view, NOW)).toMatchObject({ kind: 'floor', floor: { lsn: 90n }, onlyReplica: null });
  });

  it('does not accept the result of a probe sent before the read', () => {
    const replica = replicaAt('n2', 50n, NOW);
    const session = newSessionCausality();
    const underWay = probeSent(replica.probes);
    noteReplicaRead(replica, session);
    expect(session.replicaMark).toBe(underWay + 1);
  });

  it('falls back to the position of the primary when the replica is removed or unresponsive', () => {
    for (const gone of ['left', 'silent']) {
      const replica = replicaAt('n2', 50n, NOW);
      const causality = routerAt(10n, ALONE);
      const view = viewOf(gone === 'left' ? [] : [replica], { causality });
      const session = newSessionCausality();
      noteReplicaRead(replica, session);
      const later = NOW + view.policy.balance.maxSilenceMs + 1;
      expect(requirement(SESSION, session, view, later)).toEqual({ kind: 'pending', mark: 2 });
      askPrimary(causality, 99n, ALONE);
      expect(requirement(SESSION, session, view, later)).toMatchObject({ kind: 'floor', floor: { lsn: 99n }, onlyReplica: null });
    }
  });
});
