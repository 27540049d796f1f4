import { STRONG_CONSISTENCY } from '@understudy/core/routing';
import { FrontendMessageType, frontend } from '@understudy/wire';
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { type SharedRead, SharedReads } from '../../src/lanes/shared-reads.ts';
import { appendMessage, createRequest } from '../../src/requests/client-request.ts';

let reads: SharedReads;
/** The reads that were told to run, in order. */
let leaders: SharedRead[];

beforeEach(() => {
  vi.useFakeTimers();
  reads = new SharedReads();
  leaders = [];
});
afterEach(() => void vi.useRealTimers());

function createRead(settings = ''): SharedRead {
  const chunk = frontend.encodeQuery('SELECT 1');
  const message = { type: FrontendMessageType.query, chunk, start: 0, end: chunk.length };
  return {
    request: appendMessage(createRequest('query', 0), {
      ...message,
      statement: null,
      targetsPortal: false,
      nameChange: null,
    }),
    user: 'app',
    settings,
    level: STRONG_CONSISTENCY,
    route: 'auto',
    lastReplicaId: null,
    client: { lead: read => void leaders.push(read), follow: () => true, receive: vi.fn(), retry: vi.fn() },
    followers: [],
    group: null,
  };
}

function enter(count: number): void {
  for (let i = 0; i < count; i++) expect(reads.enter(createRead())).toBe('wait');
}

/** Runs what is due at the end of this turn of the event loop. */
const endTurn = (): void => void vi.advanceTimersByTime(0);
const executionSizes = (): number[] => leaders.map(({ followers }) => followers.length + 1);

/** Completes one execution with `size` reads. */
function completeExecution(size: number): void {
  const first = createRead();
  reads.enter(first);
  enter(size);
  reads.leave(first);
  endTurn();
  for (const read of [leaders[0]!, ...leaders[0]!.followers]) reads.leave(read);
}

test.each([0, 1, 2])('the end of read %i leaves the groups with the same text and other settings alone', ended => {
  const running = ['a', 'b', 'c'].map(settings => createRead(settings));
  expect(running.map(read => reads.enter(read))).toEqual(['run', 'run', 'run']);
  reads.leave(running[ended]!);
  expect(running.map(({ settings }) => reads.enter(createRead(settings)))).toEqual(
    running.map((_, i) => (i === ended ? 'run' : 'wait')),
  );
});

test('reads run alone when too many groups have their text', () => {
  for (let i = 0; i < 100; i++) reads.enter(createRead(`tenant ${i}`));
  expect(reads.enter(createRead('tenant 0'))).toBe('wait');
  expect(reads.enter(createRead('tenant 99'))).toBe('run');
});

test('after a small execution, the next one starts with its first read', () => {
  completeExecution(3);
  enter(1);
  endTurn();
  expect(executionSizes()).toEqual([3, 1]);
});

test('after a large execution, the next one starts once as many reads are waiting', () => {
  completeExecution(6);
  enter(2);
  endTurn();
  enter(4);
  endTurn();
  expect(executionSizes()).toEqual([6, 6]);
});

test('after a large execution, fewer reads wait for a millisecond', () => {
  completeExecution(6);
  enter(2);
  vi.advanceTimersByTime(1);
  vi.runOnlyPendingTimers();
  expect(executionSizes()).toEqual([6, 2]);
});
