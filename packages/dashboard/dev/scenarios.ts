// The scenarios of the dashboard's development server.

import type { MemberId } from '@understudy/core/cluster';
import { findAlarm, formatAlarm } from '@understudy/core/failover';
import type { OperationRequest, OperationResult } from '../../server/src/api/facade.ts';
import { type FakeCluster, healthyReplica, refuse } from './fake-cluster.ts';

/** For development only. Each scenario puts the fake cluster into one state, except `story`, which keeps changing. */
export const SCENARIOS = {
  healthy,
  lagging,
  degraded,
  unprotected,
  failover,
  paused,
  alone,
  five,
  topologies,
  machines,
  alarms,
  story,
} as const;
export type ScenarioName = keyof typeof SCENARIOS;

function healthy(cluster: FakeCluster): void {
  cluster.emit('cluster-resumed', 'The supervisor started the existing cluster main with 3 members.', {
    agoMs: 640_000,
  });
  for (const member of ['n1', 'n2', 'n3'])
    cluster.emit('server-started', `${member} accepts connections after 310 ms.`, { member, agoMs: 639_500 });
  emitFailover(cluster, 'n2', 'n1', 412_000, 2);
  cluster.emit('following', 'n2 streams from n1 as n2_t3.', {
    member: 'n2',
    agoMs: 410_900,
    inputs: { fromLsn: '3/3FFC60' },
  });
  cluster.emit('cohort-changed', 'n3 has caught up, and is now a synchronous standby.', { agoMs: 410_500 });
}

function lagging(cluster: FakeCluster): void {
  healthy(cluster);
  Object.assign(cluster.members.get('n3')!, { lagBytes: 48_234_496, lagMs: 2310, weight: 0.2 });
}

function degraded(cluster: FakeCluster): void {
  healthy(cluster);
  Object.assign(cluster.members.get('n2')!, { lagBytes: 18_432, lagMs: 14 });
  Object.assign(cluster.members.get('n3')!, {
    role: 'none',
    state: 'cloning',
    timeline: null,
    inCohort: false,
    detail: 'cloning, 412.6 MB of 982.0 MB',
  });
  cluster.emit('server-exited', 'PostgreSQL of n3 ended: signal SIGKILL.', {
    member: 'n3',
    agoMs: 14_000,
    inputs: { signal: 'SIGKILL', wasRole: 'replica' },
  });
  cluster.emit('cohort-changed', 'n3 has left the cohort: it was away for 10 s.', { member: 'n3', agoMs: 4000 });
  cluster.emit('clone-started', 'n3 takes a copy of n1: its WAL had diverged past 3/3FFC60.', {
    member: 'n3',
    agoMs: 2500,
  });
}

function unprotected(cluster: FakeCluster): void {
  healthy(cluster);
  for (const id of ['n2', 'n3'])
    Object.assign(cluster.members.get(id)!, {
      role: 'none',
      state: 'unreachable',
      inCohort: false,
      detail: 'not heard of',
    });
  cluster.emit('protection-lost', 'No replica is left: commits are acknowledged by n1 alone.', {
    member: 'n1',
    agoMs: 3000,
  });
}

function failover(cluster: FakeCluster): void {
  healthy(cluster);
  cluster.emit('server-exited', 'PostgreSQL of n1 ended: signal SIGKILL.', {
    member: 'n1',
    agoMs: 190,
    inputs: { signal: 'SIGKILL' },
  });
  cluster.emit('router-held', 'The router holds statements: there is no primary.', { agoMs: 187 });
  cluster.term = 4;
  cluster.primary = null;
  cluster.held = 37;
  Object.assign(cluster.members.get('n1')!, { role: 'none', state: 'stopped', detail: 'stopped', inCohort: false });
  cluster.emit('term-raised', "n2 raised term 4: n1's PostgreSQL has exited.", {
    member: 'n2',
    agoMs: 151,
    inputs: { trigger: 'primary-exited' },
  });
  cluster.emit('promised', 'n2 takes no more WAL from primaries before term 4.', { member: 'n2', agoMs: 136 });
  cluster.emit('promised', 'n3 takes no more WAL from primaries before term 4.', { member: 'n3', agoMs: 122 });
  cluster.emit('primary-elected', 'n3 leads term 4: it holds 3/40A2C8, 96 bytes more than n2.', {
    member: 'n3',
    agoMs: 98,
  });
}

function paused(cluster: FakeCluster): void {
  healthy(cluster);
  cluster.paused = true;
  cluster.alarms = [
    {
      member: 'n3',
      code: 'foreign-data',
      message: 'n3 has the data of another cluster. It was not touched. Move it away, and n3 gets a new copy.',
    },
  ];
  Object.assign(cluster.members.get('n3')!, { role: 'none', state: 'stopped', inCohort: false, detail: 'stopped' });
}

function alone(cluster: FakeCluster): void {
  cluster.members.delete('n2');
  cluster.members.delete('n3');
  cluster.clients = 1;
}

function five(cluster: FakeCluster): void {
  cluster.members.set('n4', { ...healthyReplica(), lagBytes: 1200, lagMs: 3 });
  cluster.members.set('n10', { ...healthyReplica(), inCohort: false });
  healthy(cluster);
}

function topologies(cluster: FakeCluster): void {
  healthy(cluster);
  cluster.members.set('n4', { ...healthyReplica(), inCohort: false, cascade: { upstream: 'n2', from: 'n2' } });
  cluster.members.set('n5', {
    ...healthyReplica(),
    inCohort: false,
    weight: 0,
    lagBytes: 41_000_000,
    lagMs: 3_590_000,
    applyDelayMs: 3_600_000,
  });
}

/** On several machines, the members have the names of their hosts. */
function machines(cluster: FakeCluster): void {
  const ids = ['orders-db-east-1', 'orders-db-east-2', 'orders-db-west-1'] as const;
  cluster.members.clear();
  cluster.history.length = 0;
  for (const id of ids) cluster.members.set(id, healthyReplica());
  cluster.endpoint = 'orders-db.internal.example.com:5432';
  cluster.recordTerm(2, ids[1], 'bootstrap', 'The cluster was created.', 200_000_000);
  emitFailover(cluster, ids[1], ids[0], 90_000_000, 2);
  Object.assign(cluster.members.get(ids[1])!, { role: 'none', state: 'unreachable', detail: 'not responding' });
}

/** The texts of real alarms are several sentences long. */
function alarms(cluster: FakeCluster): void {
  healthy(cluster);
  const why = "ENOTDIR: not a directory, open '/mnt/backups/main/wal/000000020000000300000004.partial'";
  if (cluster.archive) cluster.archive = { ...cluster.archive, state: 'failing', why, alarm: 'archive-failing' };
  cluster.alarms = ['archive-failing', 'maintenance-failing'].map(code => ({
    member: 'n1',
    code,
    message: formatAlarm(findAlarm(code), { member: 'n1', why }),
  }));
}

/**
 * Loops through a healthy cluster, growing and shrinking lag, a crash of the primary and its return, with the roles
 * changing each time. Operations work in this scenario.
 */
function story(cluster: FakeCluster, after: (ms: number, act: () => void) => void): void {
  healthy(cluster);
  cluster.onOperation = request => operate(cluster, request, after);
  const round = (): void => {
    const lost = cluster.primary ?? 'n1';
    const [winner, slow] = [...cluster.members.keys()].filter(id => id !== lost) as [MemberId, MemberId];
    after(20_000, () => Object.assign(cluster.members.get(slow)!, { lagBytes: 22_000_000, lagMs: 1400 }));
    after(32_000, () => Object.assign(cluster.members.get(slow)!, { lagBytes: 0, lagMs: 0 }));
    after(45_000, () => crash(cluster, lost));
    after(45_400, () => replace(cluster, lost, winner));
    after(55_000, () => rejoin(cluster, lost));
    after(60_000, round);
  };
  round();
}

function crash(cluster: FakeCluster, lost: MemberId): void {
  cluster.emit('server-exited', `PostgreSQL of ${lost} ended: signal SIGKILL.`, { member: lost });
  cluster.emit('router-held', 'The router holds statements: there is no primary.');
  Object.assign(cluster.members.get(lost)!, { role: 'none', state: 'stopped', detail: 'stopped', inCohort: false });
  cluster.primary = null;
  cluster.held = 19;
}

function replace(cluster: FakeCluster, lost: MemberId, winner: MemberId): void {
  emitFailover(cluster, lost, winner, 0, cluster.term);
  cluster.held = 0;
}

function rejoin(cluster: FakeCluster, id: MemberId): void {
  Object.assign(cluster.members.get(id)!, healthyReplica(), { timeline: cluster.term - 1 });
  cluster.emit('following', `${id} streams from ${cluster.primary} as ${id}_t${cluster.term}.`, { member: id });
}

/** Emits the events of a completed failover that ended `agoMs` ago. */
function emitFailover(cluster: FakeCluster, lost: MemberId, winner: MemberId, agoMs: number, oldTerm: number): void {
  if (agoMs > 0)
    cluster.emit('server-exited', `PostgreSQL of ${lost} ended: signal SIGKILL.`, { member: lost, agoMs: agoMs + 318 });
  cluster.term = oldTerm + 1;
  const at = (beforeMs: number): number => agoMs + beforeMs;
  cluster.recordTerm(cluster.term, winner, 'primary-exited', `PostgreSQL on ${lost} has exited.`, at(281));
  cluster.emit('term-raised', `${winner} raised term ${cluster.term}: ${lost}'s PostgreSQL has exited.`, {
    member: winner,
    agoMs: at(281),
    inputs: { trigger: 'primary-exited' },
  });
  for (const [i, id] of [...cluster.members.keys()].filter(each => each !== lost).entries()) {
    cluster.emit('promised', `${id} takes no more WAL from primaries before term ${cluster.term}.`, {
      member: id,
      agoMs: at(262 - i * 11),
    });
  }
  cluster.emit(
    'primary-elected',
    `${winner} leads term ${cluster.term}: it holds 3/3FFC60, the most of the recruits.`,
    {
      member: winner,
      agoMs: at(231),
    },
  );
  cluster.makePrimary(winner, cluster.term - 1);
  cluster.emit('primary-promoted', `${winner} accepts writes in timeline ${cluster.term - 1}.`, {
    member: winner,
    agoMs: at(74),
  });
  cluster.emit('primary-established', 'The failover is complete. No acknowledged commit was lost.', {
    member: winner,
    agoMs: at(21),
  });
  cluster.emit('router-switched', `The router sends writes to ${winner}.`, { member: winner, agoMs: at(9) });
  cluster.emit('router-released', 'Statements no longer wait in the router.', { agoMs: at(8) });
}

async function operate(
  cluster: FakeCluster,
  request: OperationRequest,
  after: (ms: number, act: () => void) => void,
): Promise<OperationResult> {
  const done = (message: string, member: MemberId | null = null): OperationResult => ({
    message,
    member,
    term: cluster.term,
  });
  await new Promise<void>(resolve => after(600, resolve));
  switch (request.kind) {
    case 'pause':
    case 'resume':
      cluster.paused = request.kind === 'pause';
      cluster.emit(request.kind === 'pause' ? 'paused' : 'resumed', `An operator asked to ${request.kind}.`);
      return done(
        cluster.paused ? 'The cluster is paused: there are no automatic actions.' : 'Automatic actions are on again.',
      );
    case 'add-replica': {
      const id = `n${cluster.members.size + 1}`;
      cluster.members.set(id, healthyReplica());
      cluster.emit('member-joined', `${id} was added.`, { member: id });
      return done(`${id} was added and follows ${cluster.primary}.`, id);
    }
    case 'remove-replica':
      await cluster.plan(request);
      cluster.members.delete(request.id);
      cluster.emit('member-left', `${request.id} was removed.`, { member: request.id });
      return done(`${request.id} was removed.`, request.id);
    case 'switchover':
    case 'failover': {
      await cluster.plan(request);
      const [from, to] = [cluster.primary!, request.to ?? 'n2'];
      if (request.kind === 'switchover')
        cluster.emit('switchover-requested', `An operator asked for ${to} instead of ${from}.`, { agoMs: 330 });
      emitFailover(cluster, from, to, 0, cluster.term);
      return done(`${to} is the primary.`, to);
    }
    case 'restart':
    case 'upgrade':
    case 'major-upgrade':
    case 'confirm-upgrade':
    case 'rollback-upgrade':
    case 'move':
    case 'shutdown':
    case 'rebuild-replica':
    case 'demote':
    case 'promote':
      return await refuse();
    default:
      return request satisfies never;
  }
}
