import type { ServerReport } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { replica } from '../../core/test/failover/view-builder.ts';
import { TransitionEventEmitter } from '../src/transition-events.ts';

const STOPPED = { kind: 'stopped', cleanShutdown: false, timeline: 1, checkpointLsn: 0n, crashed: true } as const;

test('an alarm about failed starts gives their cause, and lasts through the next attempt', () => {
  const emitter = new TransitionEventEmitter('n2', () => undefined);
  const code = 'primary-cannot-start';
  emitter.updateAlarms([{ action: { kind: 'alarm', code }, reason: '', inputs: {} }], 'FATAL: no');
  emitter.updateServerState({ kind: 'starting' }, false);
  emitter.updateAlarms([], null);
  expect(emitter.reportFields).toMatchObject({ alarms: [code], alarmDetails: { [code]: { why: 'FATAL: no' } } });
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
