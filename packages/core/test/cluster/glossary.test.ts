import { expect, test } from 'vitest';
import { splitAtGlossaryTerms } from '../../src/cluster/glossary.ts';

const annotate = (
  text: string,
  ...known: Parameters<typeof splitAtGlossaryTerms>[1] extends ReadonlySet<infer W> | undefined ? W[] : never
): string =>
  splitAtGlossaryTerms(text, new Set(known))
    .map(({ text: part, glossaryKey }) => (glossaryKey === null ? part : `[${part}=${glossaryKey}]`))
    .join('');

test('marks only the first occurrence of a term, and only whole words', () => {
  expect(annotate('Two replicas follow; each replica replays the WAL.')).toBe(
    'Two [replicas=replica] follow; each replica replays the [WAL=WAL].',
  );
  expect(annotate('determine the terminal')).toBe('determine the terminal');
  expect(annotate('')).toBe('');
});

test('skips terms that were already explained', () => {
  expect(annotate('term and timeline', 'term')).toBe('term and [timeline=timeline]');
});
