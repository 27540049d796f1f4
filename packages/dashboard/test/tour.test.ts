import { afterEach, expect, it, vi } from 'vitest';
import { closeTour, openTour, tourErrorMessage, tourStatus } from '../src/state/tour.ts';

const OFF = { state: 'off', workload: null, chapters: [] };

/** Stubs `fetch`. Each call stays pending until the test invokes its entry in the returned list. */
function stubFetch(): ((document: object, status?: number) => Promise<void>)[] {
  const waiting: ((document: object, status?: number) => Promise<void>)[] = [];
  vi.stubGlobal('fetch', () => {
    return new Promise<Response>(resolve => {
      waiting.push(async (document, status = 200) => {
        resolve(Response.json(document, { status }));
        await vi.advanceTimersByTimeAsync(0);
      });
    });
  });
  return waiting;
}

afterEach(() => {
  vi.unstubAllGlobals();
  vi.useRealTimers();
  tourStatus.value = null;
});

it('stays closed when a response arrives late', async () => {
  vi.useFakeTimers();
  const waiting = stubFetch();
  void openTour();
  await waiting.shift()!(OFF);
  expect(tourStatus.value).toEqual(OFF);
  await vi.advanceTimersByTimeAsync(400);
  expect(waiting).toHaveLength(1);
  await closeTour(null);
  await waiting.shift()!(OFF);
  expect(tourStatus.value).toBeNull();
  await vi.advanceTimersByTimeAsync(2000);
  expect(waiting).toHaveLength(0);
});

it('keeps one polling loop however often it is opened and closed', async () => {
  vi.useFakeTimers();
  const waiting = stubFetch();
  for (let i = 0; i < 3; i++) {
    void openTour();
    await waiting.shift()!(OFF);
    if (i < 2) await closeTour(null);
  }
  await vi.advanceTimersByTimeAsync(400);
  // Each of the three loops polls once more. The first two then notice that they are obsolete.
  for (const answer of waiting.splice(0)) await answer(OFF);
  await vi.advanceTimersByTimeAsync(400);
  expect(waiting).toHaveLength(1);
});

it('shows the error once if it cannot be stopped, and closes on the next attempt', async () => {
  vi.useFakeTimers();
  const waiting = stubFetch();
  void openTour();
  await waiting.shift()!({ ...OFF, state: 'on' });
  const closing = closeTour('a token');
  await waiting.shift()!({ error: { code: 'intent-refused', message: 'No.', action: 'Wait.' } }, 409);
  await waiting.shift()!(OFF);
  await closing;
  expect([tourErrorMessage.value, tourStatus.value]).toEqual(['No. Wait.', OFF]);
  await closeTour('a token');
  expect(tourStatus.value).toBeNull();
});
