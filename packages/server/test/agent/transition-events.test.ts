import type { ServerReport } from '@understudy/core/cluster';
import type { AlarmCode } from '@understudy/core/failover';
import { expect, test } from 'vitest';
import { TransitionEventEmitter } from '../../src/agent/transition-events.ts';

const STOPPED = { kind: 'stopped', cleanShutdown: false, timeline: 1, checkpointLsn: 0n, crashed: true } as const;

interface Iteration {
  readonly alarm?: AlarmCode;
  readonly server?: ServerReport;
  readonly isPaused?: boolean;
}

function messagesOf(...iterations: readonly Iteration[]): readonly string[] {
  const messages: string[] = [];
  const emitter = new TransitionEventEmitter('n2', (_kind, message) => messages.push(message));
  for (const { alarm, server = STOPPED, isPaused = false } of iterations) {
    emitter.updateServerState(server, false);
    const decisions = alarm
      ? [{ action: { kind: 'alarm', code: alarm } as const, reason: '', inputs: { missing: 'n3' } }]
      : [];
    emitter.updateAlarms(decisions, { failure: 'FATAL: no', isPaused });
  }
  return messages;
}

test('an alarm ends with a sentence', () => {
  expect(messagesOf({ alarm: 'election-waits' }, {}).at(-1)).toBe('The failover no longer waits for n3.');
});

test('an alarm that is replaced or no longer checked does not end with good news', () => {
  expect(messagesOf({ alarm: 'election-waits' }, { alarm: 'election-needs-members' }).at(-1)).toMatch(/was replaced/);
  expect(messagesOf({ alarm: 'election-waits' }, { isPaused: true }).at(-1)).toMatch(/is not checked/);
});

test('an alarm about failed starts gives their cause, and lasts through the next attempt', () => {
  const failed = { alarm: 'primary-cannot-start' } as const;
  expect(messagesOf(failed, { server: { kind: 'starting', sinceMs: 0 } }, failed)).toEqual([
    expect.stringMatching(/^PostgreSQL on the primary n2 fails to start.* Cause: FATAL: no\./),
  ]);
});
