import { once } from 'node:events';
import { mkdtempSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import type { ClusterEvent, EventKind, UnsavedEvent } from '@understudy/core/cluster';
import { expect, it, onTestFinished } from 'vitest';
import { until } from '../../../../test/support/wait.ts';
import { EventLog } from '../../src/status/event-log.ts';
import { MAX_QUEUED, NotificationQueue } from '../../src/status/notification-queue.ts';
import { Notifier } from '../../src/status/notifier.ts';

const toEvent = (kind: EventKind, change: Partial<UnsavedEvent> = {}): ClusterEvent => ({
  id: 1,
  atMs: 0,
  kind,
  member: 'n1',
  term: 1,
  message: kind,
  inputs: { code: 'access-differs' },
  ...change,
});
const [BEGIN, END] = [toEvent('alarm'), toEvent('alarm-cleared')];

/** Returns the event with which a member announces the delivery of its first message. */
function deliver(queue: NotificationQueue): ClusterEvent {
  const { kind, subject } = queue.pending[0]!;
  return toEvent('notified', { inputs: { kind, subject, id: queue.getId(queue.pending[0]!, 'main') } });
}

it('members agree on the IDs, send nothing that another has sent, and tell a returning alarm apart', () => {
  const [first, second, late] = [new NotificationQueue(), new NotificationQueue(), new NotificationQueue()];
  const ids = [BEGIN, END, BEGIN].map(event => {
    for (const queue of [first, second]) queue.add(event, 0);
    const delivery = deliver(first);
    expect(deliver(second)).toEqual(delivery);
    for (const queue of [first, second, late]) queue.add(delivery, 0);
    late.add(event, 0);
    expect([first, second, late].flatMap(({ pending }) => pending)).toEqual([]);
    return delivery.inputs['id'];
  });
  expect(new Set(ids).size).toBe(3);
});

it('a restart sends what is owed, and no history', () => {
  const sender = new NotificationQueue();
  sender.add(BEGIN, 0);
  const sent = deliver(sender);
  const resume = (...events: ClusterEvent[]): string[] => {
    const queue = new NotificationQueue();
    queue.resume(events, 0);
    return queue.pending.map(({ kind }) => kind);
  };
  expect([resume(BEGIN), resume(BEGIN, sent), resume(BEGIN, sent, END)]).toEqual([['alarm'], [], ['alarm-cleared']]);
  expect(resume(BEGIN, END, toEvent('primary-established'))).toEqual([]);
});

it('the queue keeps the newest messages', () => {
  const queue = new NotificationQueue();
  for (let term = 1; term <= MAX_QUEUED + 1; term += 1) queue.add(toEvent('primary-established', { term }), 0);
  expect([queue.pending.length, queue.pending[0]!.event.term]).toEqual([MAX_QUEUED, 2]);
});

it('a refused message is repeated with its ID, before later ones, and holds no secret or markup', async () => {
  const received: Record<string, string>[] = [];
  const server = createServer((request, response) => {
    void json(request).then(body => response.writeHead(received.push(body as never) === 1 ? 503 : 204).end());
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/hook-secret`;
  const log = new EventLog(join(mkdtempSync(join(tmpdir(), 'notifier-')), 'events.jsonl'));
  const notifier = new Notifier(log, () => ({
    url,
    cluster: 'shop',
    systemId: '1',
    rank: 0,
    member: 'n1',
    secrets: ['s3cret'],
  }));
  onTestFinished(() => notifier.stop());
  notifier.start();
  log.append({ ...BEGIN, message: '<!channel> s3cret postgresql://a:pw@b' });
  log.append(END);
  await until('three requests', () => received.length === 3);
  expect(received[1]).toEqual(received[0]);
  expect(received.slice(1)).toMatchObject([
    { kind: 'alarm', code: 'access-differs', text: 'ALARM (shop): &lt;!channel&gt; *** postgresql://a:***@b' },
    { kind: 'alarm-cleared' },
  ]);
  await once(server.close(), 'close');
  await expect(notifier.sendTest()).rejects.toThrow('ECONNREFUSED');
  expect(JSON.stringify(log.eventsAfter(0, 100))).toMatch(/^(?!.*hook-secret).*status 503/);
});
