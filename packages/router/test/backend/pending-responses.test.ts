import { ProtocolError } from '@understudy/wire';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { PendingResponses, ResponseKind } from '../../src/backend/pending-responses.ts';

function expecting(...kinds: readonly (keyof typeof ResponseKind)[]): PendingResponses {
  const pending = new PendingResponses();
  for (const kind of kinds) pending.expect(ResponseKind[kind]);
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
      pending.expect(ResponseKind[kind], { onDone: ok => settled.push([kind, ok]) });
    pending.expect(ResponseKind.sync);
    pending.expect(ResponseKind.bind);
    pending.expect(ResponseKind.sync);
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
    for (const kind of ['bind', 'query', 'execute'] as const)
      pending.expect(ResponseKind[kind], { onDone: ok => settled.push(ok) });
    expect([pending.size, settled]).toEqual([0, [false, false, false]]);
    pending.expect(ResponseKind.sync);
    pending.expect(ResponseKind.parse);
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

  it.each([
    ['messages after a simple COPY', ['query'], 'G', ['copyEnd', 'sync', 'parse', 'sync'], 'CZZ1Z'],
    ['an extended COPY', ['execute'], 'G', ['copyEnd', 'sync'], 'CZ'],
    ['a COPY that fails before its end is sent', ['execute'], 'GE', ['sync'], 'Z'],
    ['a replayed COPY', ['query', 'copyEnd', 'parse', 'sync'], 'GCZ1Z', [], ''],
    ['an end of data outside a COPY', ['query', 'copyEnd', 'query'], 'CZCZ', [], ''],
    ['a statement among the data, which is not run', ['query'], 'G', ['query'], 'EZ'],
  ] as const)('matches the responses to %s', (_name, first, begin, later, end) => {
    const pending = expecting(...first);
    take(pending, begin);
    expect(pending.isCopyingIn).toBe(begin === 'G');
    for (const kind of later) pending.expect(ResponseKind[kind]);
    take(pending, end);
    expect([pending.size, pending.isCopyingIn]).toEqual([0, false]);
  });

  it('rejects a COPY that would swallow later messages', () => {
    expect(() => take(expecting('execute', 'sync'), 'G')).toThrow(ProtocolError);
  });

  it('throws only ProtocolError and never grows, for any sequence of messages', async () => {
    const kinds = fc.array(
      fc.constantFrom<keyof typeof ResponseKind>('parse', 'bind', 'close', 'describe', 'execute', 'sync', 'query'),
      { maxLength: 8 },
    );
    const letters = fc.string({ unit: fc.constantFrom(...'123CDEGHITZcdnst'), maxLength: 20 });
    await fc.assert(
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
