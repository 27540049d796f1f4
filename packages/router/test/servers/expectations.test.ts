import { ProtocolError } from '@understudy/wire';
import fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { type AnswerKind, Expectations, VISIBLE } from '../../src/servers/expectations.ts';

function expecting(...kinds: readonly AnswerKind[]): Expectations {
  const due = new Expectations();
  for (const kind of kinds) due.expect(VISIBLE[kind]);
  return due;
}

const take = (due: Expectations, letters: string): string[] => [...letters].map(letter => due.take(letter.charCodeAt(0)));

describe('PendingResponses', () => {
  it('tracks the responses to an extended query and a simple query', () => {
    const due = expecting('parse', 'bind', 'describe', 'execute', 'sync', 'query');
    expect(take(due, '12TDDCZ')).toEqual(['completes', 'completes', 'completes', 'within', 'within', 'completes', 'ready']);
    expect(take(due, 'TDCICZ')).toEqual(['within', 'within', 'within', 'within', 'within', 'ready']);
    expect(due.size).toBe(0);
  });

  it('skips to the next Sync after an error, and settles the skipped messages as failed', () => {
    const settled: [string, boolean][] = [];
    const due = new Expectations();
    for (const kind of ['parse', 'bind', 'execute'] as const) due.expect({ ...VISIBLE[kind], settle: ok => settled.push([kind, ok]) });
    due.expect(VISIBLE.sync);
    due.expect(VISIBLE.bind);
    due.expect(VISIBLE.sync);
    expect(take(due, '1EZ')).toEqual(['completes', 'fails', 'ready']);
    expect(settled).toEqual([
      ['parse', true],
      ['bind', false],
      ['execute', false],
    ]);
    expect(take(due, '2Z')).toEqual(['completes', 'ready']);
  });

  it('skips a failed group up to its Sync, even if that Sync is sent later', () => {
    const settled: boolean[] = [];
    const due = expecting('parse');
    expect(take(due, 'E')).toEqual(['fails']);
    for (const kind of ['bind', 'query', 'execute'] as const) due.expect({ ...VISIBLE[kind], settle: ok => settled.push(ok) });
    expect([due.size, settled]).toEqual([0, [false, false, false]]);
    due.expect(VISIBLE.sync);
    due.expect(VISIBLE.parse);
    expect(take(due, 'Z1')).toEqual(['ready', 'completes']);
  });

  it('a suspended portal ends its Execute', () => {
    expect(take(expecting('execute', 'execute', 'sync'), 'DsDCZ')).toEqual(['within', 'completes', 'within', 'completes', 'ready']);
  });

  it.each([
    ['a row before anything was asked', [], 'D'],
    ['rows for a Parse', ['parse'], 'D'],
    ['a ReadyForQuery too early', ['execute', 'sync'], 'Z'],
    ['a BindComplete for a Parse', ['parse'], '2'],
    ['an unknown message', ['query'], 'q'],
  ] as const)('rejects %s', (_name, kinds, letters) => {
    expect(() => take(expecting(...kinds), letters)).toThrow(ProtocolError);
  });

  it('a Sync sent during the COPY FROM of a simple query gets no response', () => {
    const due = expecting('query');
    take(due, 'G');
    expect(due.copyingIn).toBe(true);
    due.expect(VISIBLE.sync);
    expect(due.size).toBe(1);
    take(due, 'CZ');
    expect([due.size, due.copyingIn]).toEqual([0, false]);
  });

  it.each(['C', 'E'])('in an extended COPY FROM, a Sync before the end is ignored and one after it gets a response (%s)', letter => {
    const due = expecting('execute', 'sync');
    take(due, 'G');
    due.copyEnded();
    due.expect(VISIBLE.sync);
    take(due, `${letter}Z`);
    expect(due.size).toBe(0);
  });

  it('a COPY FROM that fails before its end was sent waits for the next Sync', () => {
    const due = expecting('execute', 'sync');
    take(due, 'GE');
    expect(due.size).toBe(0);
    due.expect(VISIBLE.sync);
    expect(take(due, 'Z')).toEqual(['ready']);
  });

  it.each([
    ['what is sent behind the end of a simple COPY in is answered', ['query'], 'G', ['copy-end', 'sync', 'parse', 'sync'], 'CZZ1Z', 0],
    ['so is what was sent behind it before the server asked for the data', ['query', 'copy-end', 'parse', 'sync'], 'GCZ1Z', [], '', 0],
    ['Syncs among the data are ignored, whenever they were sent', ['execute', 'sync', 'sync', 'copy-end', 'sync'], 'GCZ', [], '', 2],
    ['an end of data that nobody waits for means nothing', ['query', 'copy-end', 'query'], 'CZCZ', [], '', 0],
    ['a statement among the data ends the COPY, and is not run', ['query'], 'G', ['query'], 'EZ', 0],
  ] as const)('%s', (_name, first, begin, later, end, ignored) => {
    const due = new Expectations();
    const send = (kind: AnswerKind): void => (kind === 'copy-end' ? due.copyEnded() : due.expect(VISIBLE[kind]));
    first.forEach(send);
    take(due, begin);
    later.forEach(send);
    take(due, end);
    expect([due.size, due.copyingIn, due.takeIgnoredSyncs()]).toEqual([0, false, ignored]);
  });

  it('throws only ProtocolError and never grows, for any sequence of messages', () => {
    const kinds = fc.array(fc.constantFrom<AnswerKind>('parse', 'bind', 'close', 'describe', 'execute', 'sync', 'query'), { maxLength: 8 });
    const letters = fc.string({ unit: fc.constantFrom(...'123CDEGHITZcdnst'), maxLength: 20 });
    fc.assert(
      fc.property(kinds, letters, (due, answers) => {
        const expectations = expecting(...due);
        let size = expectations.size;
        for (const answer of answers) {
          try {
            expectations.take(answer.charCodeAt(0));
          } catch (error) {
            expect(error).toBeInstanceOf(ProtocolError);
            return;
          }
          expect(expectations.size).toBeLessThanOrEqual(size);
          size = expectations.size;
        }
      }),
      { seed: 5, numRuns: 2000 },
    );
  });
});
