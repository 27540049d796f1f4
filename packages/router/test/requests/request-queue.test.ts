import { describe, expect, it } from 'vitest';
import { createRequest } from '../../src/requests/client-request.ts';
import { RequestQueue } from '../../src/requests/request-queue.ts';

describe('RequestQueue', () => {
  it('counts each waiting byte once', () => {
    const queue = new RequestQueue();
    const open = { ...createRequest('extended', 0), bytes: 100 };
    queue.enqueue(open);
    open.bytes = 150;
    queue.enqueue(open);
    expect([queue.size, queue.bytes]).toEqual([1, 150]);
    queue.markDispatched(open);
    expect([queue.size, queue.bytes]).toEqual([1, 0]);
    open.complete = true;
    queue.markDispatched(open);
    expect([queue.size, queue.bytes]).toEqual([0, 0]);
    queue.requeue([open]);
    expect([queue.size, queue.bytes, open.progress.sentMessageCount]).toEqual([1, 150, 0]);
  });
});
