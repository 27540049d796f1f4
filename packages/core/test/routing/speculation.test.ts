import { expect, test } from 'vitest';
import {
  chooseSpeculation,
  createSessionConsistencyState,
  EVENTUAL_CONSISTENCY,
  isSpeculationFresh,
  NO_LSN_FLOOR,
  SESSION_CONSISTENCY,
  type SessionConsistencyState,
  STRONG_CONSISTENCY,
} from '../../src/routing/index.ts';
import { createReplicaState } from '../../src/routing/replica-state.ts';
import type { RoutableServer } from '../../src/routing/topology.ts';
import { buildTestView, replicaAt, seededRandom } from './fixtures.ts';

const NOW = 10_000;
const at = (lsn: bigint) => ({ timeline: 1, lsn });
const answered = (lsn: bigint) => ({ probeId: 0, floor: at(lsn) });

type Arguments = Parameters<typeof chooseSpeculation>;

interface Case {
  readonly request?: Partial<Arguments[1] & { barrier: Arguments[2]; onlyReplicaId: string; minFloor: Arguments[5] }>;
  readonly session?: Partial<SessionConsistencyState>;
}

/** Returns the distinct choices of many reads, as `replica probeId floor`. n2 is known to be at 10, and n3 at 20. */
function choose({ request, session }: Case): string {
  const view = buildTestView([replicaAt('n2', 10n, NOW), replicaAt('n3', 20n, NOW)]);
  view.consistencyState.floor = at(15n);
  const barrier = { probeId: 7, floor: null };
  const read = {
    level: STRONG_CONSISTENCY,
    barrier,
    batchReplicaId: null,
    onlyReplicaId: null,
    minFloor: NO_LSN_FLOOR,
    nowMs: NOW,
    ...request,
  };
  const random = seededRandom(1);
  const choices = Array.from({ length: 50 }, () => {
    const choice = chooseSpeculation(
      view,
      read,
      read.barrier,
      { ...createSessionConsistencyState(), ...session },
      read.onlyReplicaId,
      read.minFloor,
      random,
    );
    return choice === null ? 'none' : `${choice.replica.server.id} ${choice.probeId} ${choice.floor.lsn}`;
  });
  return [...new Set(choices)].sort().join(', ');
}

const onN2 = { replicaId: 'n2', replicaProbeId: 99 };

test.each<[string, Case, string]>([
  ['uses any replica before its probe', {}, 'n2 7 15, n3 7 15'],
  ['uses any replica if none is known to have its floor', { request: { barrier: answered(30n) } }, 'n2 0 30, n3 0 30'],
  ['is needless if one is', { request: { barrier: answered(20n) } }, 'none'],
  ['stays on the replica of the last read', { request: { barrier: answered(20n) }, session: onN2 }, 'n2 0 20'],
  ['does not use a connection to another one', { request: { onlyReplicaId: 'n3' }, session: onN2 }, 'none'],
  ['avoids a replica that lacks the last DDL', { request: { minFloor: at(11n) } }, 'n3 7 15'],
  ["covers the session's token and last write", { session: { ...onN2, floor: at(40n), primaryProbeId: 8 } }, 'n2 8 40'],
  [
    'covers only those at the level session',
    { request: { level: SESSION_CONSISTENCY }, session: { ...onN2, primaryProbeId: 5 } },
    'n2 5 0',
  ],
  ['is needless at the level eventual', { request: { level: EVENTUAL_CONSISTENCY } }, 'none'],
])('a speculative read %s', (_, input, expected) => expect(choose(input)).toBe(expected));

const BEHIND = {
  position: at(20n),
  xmin: 7n as bigint | null,
  sessionFloor: at(20n) as ReturnType<typeof at> | null,
  probed: at(30n),
  server: {} as Partial<RoutableServer>,
};

test.each<[string, Partial<typeof BEHIND>, boolean]>([
  ['shows every transaction that had ended', {}, true],
  ['lacks one of them', { xmin: 6n }, false],
  ['has no snapshot that counts', { xmin: null }, false],
  ['has reached the floor', { xmin: null, position: at(30n) }, true],
  ['lacks what the session has seen', { sessionFloor: at(21n) }, false],
  ["may lack the session's last write", { sessionFloor: null }, false],
  ['has those IDs from another timeline', { probed: { timeline: 2, lsn: 30n } }, false],
  ['is external', { server: { identity: { run: '1', ip: null, serversAtAddress: 1 } } }, false],
])('G4: the freshness of a replica that %s', (_, changes, expected) => {
  const { sessionFloor, probed, server, ...evidence } = { ...BEHIND, ...changes };
  const replica = createReplicaState(
    { id: 'n2', host: '', port: 0, timeline: 1, weight: 1, zone: null, ...server },
    0,
    'warm',
  );
  const probe = { floor: probed, positions: { endOfWal: probed, commitBound: probed, xmax: 7n } };
  expect(
    isSpeculationFresh({ replica, floor: at(25n), sessionFloor }, probe, evidence, buildTestView([]).topology),
  ).toBe(expected);
});
