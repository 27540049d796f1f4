import { shareNextRun } from '@understudy/os';
import { expect, onTestFinished, test, vi } from 'vitest';
import { QuorumReader } from '../../src/proxy-process/topology/quorum-reader.ts';
import { inputsOf } from '../status/scenario.ts';

test.each([
  [450, 'this is a standby cluster'],
  [550, 'the store does not answer'],
])('with a store that takes %i ms, a read that waits behind another learns that %s', async (delayMs, obstacle) => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const { state } = inputsOf();
  // This state ends the quorum read before any member is asked.
  const stored = { revision: 1, state: { ...state, standby: {} as never } };
  // The workers share the store's reads, as in coordinator.ts.
  const store = {
    read: shareNextRun(() => new Promise<typeof stored>(resolve => setTimeout(resolve, delayMs, stored))),
  };
  const reader = new QuorumReader(store, () => expect.unreachable());
  onTestFinished(() => reader.end());
  const read = () => reader.read(state, () => undefined);
  void read();
  await vi.advanceTimersByTimeAsync(1);
  const second = read();
  await vi.runAllTimersAsync();
  expect(await second).toEqual({ obstacle });
});
