import { ProtocolError } from '@understudy/wire';
import fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { PendingResponses, type ResponseKind } from '../../src/backend/pending-responses.ts';

function expecting(...kinds: readonly ResponseKind[]): PendingResponses {
  const pending = new PendingResponses();
  for (const kind of kinds) pending.expect(kind);
  return pending;
}

const take = (pending: PendingResponses, letters: string): string[] =>
  [...letters].map(letter => pending.consume(letter.charCodeAt(0)));

describe('PendingResponses', () => {
  it('tracks the responses to an extended query and a simple query', () => {
    const pending = expecting('parse', 'bind', 'describe', 'execute', 'sync', 'query');
    expect(take(pending, '12TDDCZ')).toEqual([
      'completed',
      'completed',
      'completed',
      'partial',
      'partial',
      'completed',
      'ready',
    ]);
    expect(take(pending, 'TDCICZ')).toEqual(['partial', 'partial', 'partial', 'partial', 'partial', 'ready']);
    expect(pending.size).toBe(0);
  });

  it('skips to the next Sync after an error, and settles the skipped messages as failed', () => {
    const settled: [string, boolean][] = [];
    const pending = new PendingResponses();
    for (const kind of ['parse', 'bind', 'execute'] as const)
      pending.expect(kind, { onDone: ok => settled.push([kind, ok]) });
    pending.expect('sync');
    pending.expect('bind');
    pending.expect('sync');
    expect(take(pending, '1EZ')).toEqual(['completed', 'failed', 'ready']);
    expect(settled).toEqual([
      ['parse', true],
      ['bind', false],
      ['execute', false],
    ]);
    expect(take(pending, '2Z')).toEqual(['completed', 'ready']);
  });

  it('skips a failed group up to its Sync, even if that Sync is sent later', () => {
    const settled: boolean[] = [];
    const pending = expecting('parse');
    expect(take(pending, 'E')).toEqual(['failed']);
    for (const kind of ['bind', 'query', 'execute'] as const) pending.expect(kind, { onDone: ok => settled.push(ok) });
    expect([pending.size, settled]).toEqual([0, [false, false, false]]);
    pending.expect('sync');
    pending.expect('parse');
    expect(take(pending, 'Z1')).toEqual(['ready', 'completed']);
  });

  it('a suspended portal ends its Execute', () => {
    expect(take(expecting('execute', 'execute', 'sync'), 'DsDCZ')).toEqual([
      'partial',
      'completed',
      'partial',
      'completed',
      'ready',
    ]);
  });

  it.each([
    ['a row before any request', [], 'D'],
    ['rows for a Parse', ['parse'], 'D'],
    ['a ReadyForQuery too early', ['execute', 'sync'], 'Z'],
    ['a BindComplete for a Parse', ['parse'], '2'],
    ['an unknown message', ['query'], 'q'],
  ] as const)('rejects %s', (_name, kinds, letters) => {
    expect(() => take(expecting(...kinds), letters)).toThrow(ProtocolError);
  });

  it('a Sync sent during the COPY FROM of a simple query gets no response', () => {
    const pending = expecting('query');
    take(pending, 'G');
    expect(pending.isCopyingIn).toBe(true);
    pending.expect('sync');
    expect(pending.size).toBe(1);
    take(pending, 'CZ');
    expect([pending.size, pending.isCopyingIn]).toEqual([0, false]);
  });

  it.each(['C', 'E'])(
    'in an extended COPY FROM, a Sync before the end is ignored and one after it gets a response (%s)',
    letter => {
      const pending = expecting('execute', 'sync');
      take(pending, 'G');
      pending.expect('copy-end');
      pending.expect('sync');
      take(pending, `${letter}Z`);
      expect(pending.size).toBe(0);
    },
  );

  it('a COPY FROM that fails before its end was sent waits for the next Sync', () => {
    const pending = expecting('execute', 'sync');
    take(pending, 'GE');
    expect(pending.size).toBe(0);
    pending.expect('sync');
    expect(take(pending, 'Z')).toEqual(['ready']);
  });

  it.each([
    [
      'messages sent after the end of a simple COPY in get responses',
      ['query'],
      'G',
      ['copy-end', 'sync', 'parse', 'sync'],
      'CZZ1Z',
      0,
    ],
    [
      'messages sent after a COPY in get responses even if sent before CopyInResponse',
      ['query', 'copy-end', 'parse', 'sync'],
      'GCZ1Z',
      [],
      '',
      0,
    ],
    [
      'Syncs among the data are ignored, whenever they were sent',
      ['execute', 'sync', 'sync', 'copy-end', 'sync'],
      'GCZ',
      [],
      '',
      2,
    ],
    ['an end of data outside a COPY is ignored', ['query', 'copy-end', 'query'], 'CZCZ', [], '', 0],
    ['a statement among the data ends the COPY, and is not run', ['query'], 'G', ['query'], 'EZ', 0],
  ] as const)('%s', (_name, first, begin, later, end, ignored) => {
    const pending = new PendingResponses();
    const send = (kind: ResponseKind): void => pending.expect(kind);
    first.forEach(send);
    take(pending, begin);
    later.forEach(send);
    take(pending, end);
    expect([pending.size, pending.isCopyingIn, pending.takeIgnoredSyncs()]).toEqual([0, false, ignored]);
  });

  it('throws only ProtocolError and never grows, for any sequence of messages', () => {
    const kinds = fc.array(
      fc.constantFrom<ResponseKind>('parse', 'bind', 'close', 'describe', 'execute', 'sync', 'query'),
      { maxLength: 8 },
    );
    const letters = fc.string({ unit: fc.constantFrom(...'123CDEGHITZcdnst'), maxLength: 20 });
    fc.assert(
      fc.property(kinds, letters, (pending, responses) => {
        const queue = expecting(...pending);
        let size = queue.size;
        for (const response of responses) {
          try {
            queue.consume(response.charCodeAt(0));
          } catch (error) {
            expect(error).toBeInstanceOf(ProtocolError);
            return;
          }
          expect(queue.size).toBeLessThanOrEqual(size);
          size = queue.size;
        }
      }),
      { seed: 5, numRuns: 2000 },
    );
  });
});
