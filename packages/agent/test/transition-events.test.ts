import type { ClusterState, ServerReport } from '@understudy/core/cluster';
import type { AgentAlarmCode } from '@understudy/core/failover';
import { expect, test } from 'vitest';
import { buildView, healthyReports, NOW_MS, replica } from '../../core/test/failover/view-builder.ts';
import { TransitionEventEmitter } from '../src/transition-events.ts';

const STOPPED = { kind: 'stopped', cleanShutdown: false, timeline: 1, checkpointLsn: 0n, crashed: true } as const;

interface Iteration {
  readonly alarm?: AgentAlarmCode;
  readonly server?: ServerReport;
  readonly state?: Partial<ClusterState>;
}

function messagesOf(...iterations: readonly Iteration[]): readonly string[] {
  const messages: string[] = [];
  const emitter = new TransitionEventEmitter('n2', (_kind, message) => messages.push(message));
  for (const { alarm, server = STOPPED, state = {} } of iterations) {
    emitter.updateServerState(server, false);
    const decisions = alarm
      ? [{ action: { kind: 'alarm', code: alarm } as const, reason: '', inputs: { missing: 'n3', primary: 'n1' } }]
      : [];
    emitter.updateAlarms(decisions, buildView({ self: 'n2', reports: healthyReports(), state }), NOW_MS, 'FATAL: no');
  }
  return messages;
}

test('the end of an alarm is reported once, when its outcome is known', () => {
  const proposal = { term: 99, by: 'n2', trigger: 'primary-lost', atMs: 0, noticedMs: 0 } as const;
  const iterations = [{ alarm: 'primary-away' }, { state: { proposal } }] as const;
  expect(messagesOf(...iterations)).toHaveLength(1);
  expect(messagesOf(...iterations, {}, {}).slice(1)).toEqual(['The primary n1 is back, and was not replaced.']);
});

test('an alarm that another one replaces does not end with good news', () => {
  expect(messagesOf({ alarm: 'election-waits' }, { alarm: 'election-needs-members' }).at(-1)).toMatch(
    /not over.* New: "The failover is stuck.* Earlier: "The failover is taking long/,
  );
});

test('an alarm about failed starts gives their cause, and lasts through the next attempt', () => {
  const failed = { alarm: 'primary-cannot-start' } as const;
  expect(messagesOf(failed, { server: { kind: 'starting' } }, failed)).toEqual([
    expect.stringMatching(/^PostgreSQL on the primary n2 fails to start.* Cause: FATAL: no\./),
  ]);
});

const UNRESPONSIVE = { kind: 'unresponsive', was: 'replica', forMs: 5000 } as const;
const FAILING = { kind: 'failing', was: 'replica', fault: 'fsync', forMs: 5000 } as const;

test.each<[readonly (ServerReport | boolean)[], string]>([
  [[UNRESPONSIVE, replica(), replica()], 'server-unresponsive server-recovered'],
  [[FAILING, replica(), replica()], 'server-failing server-recovered'],
  [[FAILING, UNRESPONSIVE, replica()], 'server-failing server-unresponsive server-recovered'],
  [[UNRESPONSIVE, STOPPED, replica(), replica()], 'server-unresponsive server-started'],
  [[true, false, false, true, true], 'server-failing server-recovered'],
])('a fault of the server or its disk has one event for its end (%#)', (observations, expected) => {
  const kinds: string[] = [];
  const emitter = new TransitionEventEmitter('n2', kind => kinds.push(kind));
  for (const serverOrHasSpace of observations)
    if (typeof serverOrHasSpace === 'boolean') emitter.updateDiskSpace(serverOrHasSpace);
    else emitter.updateServerState(serverOrHasSpace, true);
  expect(kinds.join(' ')).toBe(expected);
});
