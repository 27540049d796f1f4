import { expect, test } from 'vitest';
import { explained } from '../../src/cluster/words.ts';

const cut = (text: string, ...known: Parameters<typeof explained>[1] extends ReadonlySet<infer W> | undefined ? W[] : never): string =>
  explained(text, new Set(known))
    .map(({ text: part, word }) => (word === null ? part : `[${part}=${word}]`))
    .join('');

test('marks only the first occurrence of a term, and only whole words', () => {
  expect(cut('Two replicas follow; each replica replays the WAL.')).toBe(
    'Two [replicas=replica] follow; each replica replays the [WAL=WAL].',
  );
  expect(cut('determine the terminal')).toBe('determine the terminal');
  expect(cut('')).toBe('');
});

test('skips terms that were already explained', () => {
  expect(cut('term and cohort', 'term')).toBe('term and [cohort=cohort]');
});
