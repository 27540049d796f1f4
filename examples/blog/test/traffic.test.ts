import { EventEmitter, once } from 'node:events';
import { expect, it } from 'vitest';
import { atomFeed, postPage } from '../src/pages.ts';
import { type RequestHandler, TrafficGenerator } from '../src/traffic.ts';

const PLAN = { visitors: 1, thinkMs: 1, readsPerWrite: 0, cookies: true };

/** An in-memory blog that shows writes either immediately or never. */
function blog(showsWrites: boolean): { handle: RequestHandler; events: EventEmitter; cookies: (string | null)[] } {
  const events = new EventEmitter();
  const cookies: (string | null)[] = [];
  const texts: string[] = [];
  const handle: RequestHandler = async request => {
    cookies.push(request.headers.get('cookie'));
    if (request.method === 'GET') {
      events.emit('read');
      return new Response(showsWrites ? texts.join(' ') : 'nothing', {
        headers: { 'set-cookie': 'understudy=seen; Path=/' },
      });
    }
    texts.push(decodeURIComponent((await request.text()).replaceAll('+', ' ')));
    return new Response(null, { status: 303, headers: { location: '/posts/501#c1' } });
  };
  return { handle, events, cookies };
}

it.each([
  ['sees', true],
  ['does not see', false],
])('counts writes that their author %s', async (_what, showsWrites) => {
  const { handle, events, cookies } = blog(showsWrites);
  const traffic = new TrafficGenerator(handle, PLAN);
  traffic.start();
  for (let i = 0; i < 5; i++) await once(events, 'read');
  await traffic.stop();
  const { writes, reads, stale } = traffic.takeStats();
  expect(writes).toBeGreaterThanOrEqual(5);
  expect(reads).toBe(writes);
  expect(stale).toBe(showsWrites ? 0 : writes);
  expect(cookies[0]).toBeNull();
  expect(cookies.at(-1)).toBe('understudy=seen');
});

it('retries a failed write once, and counts failed reads', async () => {
  const events = new EventEmitter();
  const traffic = new TrafficGenerator(
    () => {
      events.emit('request');
      return new Response('', { status: 503 });
    },
    { ...PLAN, readsPerWrite: 1 },
  );
  traffic.start();
  for (let i = 0; i < 40; i++) await once(events, 'request');
  await traffic.stop();
  const { writes, retriedWrites, failedWrites, reads, failedReads } = traffic.takeStats();
  expect(writes).toBe(0);
  expect(failedReads).toBe(reads);
  expect(failedWrites).toBe(retriedWrites);
  expect(retriedWrites + reads).toBeGreaterThan(0);
});

it('escapes user content', () => {
  const post = { id: 1, author: 'a', title: '<b>&', body: '<script>', excerpt: '', published_at: new Date(0) };
  expect(String(postPage(post, []))).not.toContain('<script>');
  expect(atomFeed([post])).toContain('<title>&lt;b&gt;&amp;</title>');
});
