import { describe, expect, it } from 'vitest';
import { deriveStateChangeEvents, type MemberId, type MemberReport } from '../../../src/cluster/index.ts';
import {
  checkOperation,
  decideNextActions,
  findReleaseCommandBlocker,
  type LocalAgentState,
} from '../../../src/failover/index.ts';
import {
  buildState,
  buildView,
  DEFAULT_RULE,
  healthyReports,
  memberSpec,
  NOW_MS,
  replica,
  report,
} from '../view-builder.ts';

const decideAs = (
  self: MemberId,
  done: readonly MemberId[],
  local: Partial<LocalAgentState> = {},
): ReturnType<typeof decideNextActions> =>
  decideNextActions(
    buildView({ self, reports: healthyReports(), state: { released: { atMs: 0, done } }, local }),
    NOW_MS,
  );

describe('releasing a cluster', () => {
  it('starts with the primary, and the replicas wait for it', () => {
    expect(decideAs('n1', []).map(({ action }) => action.kind)).toEqual(['release']);
    expect(decideAs('n2', [])).toEqual([]);
    expect(decideAs('n2', ['n1']).map(({ action }) => action.kind)).toEqual(['release']);
  });

  it('records progress in the store before it stops managing the server', () => {
    const [first] = decideAs('n2', ['n1'], { isReconfiguredAsUnmanaged: true });
    if (first?.action.kind !== 'change-store') throw new Error('expected a change-store action');
    expect(first.action.nextState.released?.done).toEqual(['n1', 'n2']);
    const before = buildState({ released: { atMs: 0, done: ['n1'] } });
    const events = deriveStateChangeEvents(before, first.action.nextState, {
      by: 'n2',
      atMs: 0,
      reason: '',
      inputs: {},
    });
    expect(events.map(({ kind, member }) => [kind, member])).toEqual([['server-released', 'n2']]);
    expect(decideAs('n2', ['n1', 'n2']).map(({ action }) => action.kind)).toEqual(['end-release']);
  });

  it('suspends elections, repairs and intents', () => {
    const crashed = {
      n1: { kind: 'stopped', cleanShutdown: false, timeline: 4, checkpointLsn: 900n, crashed: true },
    } as const;
    const view = buildView({
      self: 'n2',
      reports: healthyReports(crashed),
      state: { released: { atMs: 0, done: ['n1'] }, paused: null },
    });
    expect(
      decideNextActions({ ...view, local: { ...view.local, isReconfiguredAsUnmanaged: true, busy: true } }, NOW_MS),
    ).toEqual([]);
    expect(decideAs('n1', ['n1', 'n2']).map(({ action }) => action.kind)).toEqual(['end-release']);
  });
});

describe('findClusterReleaseBlocker', () => {
  const byMember = (reports: readonly MemberReport[]): ReadonlyMap<MemberId, MemberReport> =>
    new Map(reports.map(each => [each.id, each]));

  it('finds none when every member is healthy', () => {
    expect(findReleaseCommandBlocker(buildState(), byMember(healthyReports()))).toBeNull();
  });

  it.each([
    [
      'a member is unresponsive',
      buildState(),
      healthyReports().slice(0, 2),
      'n3 is not responding; bring it back, or remove it',
    ],
    [
      'a replica does not stream',
      buildState(),
      healthyReports({ n2: replica() }),
      'n2 is not streaming yet; bring it back, or remove it',
    ],
    [
      'a failover or switchover is in progress',
      buildState({ proposal: { ...buildState().proposal!, term: 8 } }),
      healthyReports(),
      'a failover or switchover is in progress',
    ],
    [
      'its term is not established',
      buildState({ rule: { ...DEFAULT_RULE, established: false, before: [DEFAULT_RULE] } }),
      healthyReports(),
      'a failover or switchover is in progress',
    ],
    [
      'a member is leaving',
      buildState({ members: { ...buildState().members, n3: memberSpec('n3', { lifecycle: 'leaving' }) } }),
      healthyReports(),
      'n3 is leaving',
    ],
    [
      'the primary is not open',
      buildState(),
      [report('n1', healthyReports()[0]!.server), ...healthyReports().slice(1)],
      'n1 is not accepting writes yet; bring it back, or remove it',
    ],
  ])('blocks the release when %s', (_what, state, reports, expected) => {
    expect(findReleaseCommandBlocker(state, byMember(reports))).toBe(expected);
  });
});

describe('releasing the adopted server of a single-machine cluster', () => {
  const release = (member: MemberId, reports: readonly MemberReport[]) => () =>
    checkOperation(
      {
        state: buildState(),
        reports: new Map(reports.map(each => [each.id, each])),
        newMemberLocation: 'here',
        adoptedServer: { member, dataDirectory: '/data' },
        isRestartRunning: false,
      },
      { kind: 'release' },
    );

  it('needs no healthy replica', () => {
    expect(release('n1', healthyReports({ n2: { kind: 'absent' } }).slice(0, 2))).not.toThrow();
  });

  it('needs that server to run as the primary', () => {
    expect(release('n2', healthyReports())).toThrow(/switchover --to n2/);
    expect(release('n1', healthyReports().slice(1))).toThrow(/not running as the primary/);
  });
});
