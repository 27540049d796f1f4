// Generates sample authors, titles and text for the blog. The same number always gives the same text.

export const AUTHORS = [
  'Ada Lindqvist',
  'Bruno Keller',
  'Chiara Moretti',
  'Daniel Okafor',
  'Elena Petrova',
  'Farid Haddad',
  'Greta Nyström',
  'Hana Sato',
  'Ines Duarte',
  'Jonas Weber',
] as const;

const SUBJECTS = [
  'a slow train',
  'the last lighthouse',
  'old maps',
  'a borrowed bicycle',
  'rain',
  'empty museums',
  'a kitchen table',
  'small islands',
  'night markets',
  'unread books',
];
const TITLES = [
  'In praise of',
  'What I learned from',
  'Notes on',
  'A year with',
  'The quiet life of',
  'Letters about',
  'Against',
  'How to miss',
  'Seven days of',
  'Everything I forgot about',
];
const SENTENCES = [
  'It began, as most good things do, with a mistake in the timetable.',
  'Nobody had told me that the harbour would be so quiet in the morning.',
  'I kept a notebook, and lost it, and remember it better for that.',
  'There is a kind of patience that you only learn by waiting for something that does not come.',
  'My neighbour says that every street has one window that is never dark.',
  'We walked until the city gave up and the fields began.',
  'The best conversations happen while doing the dishes.',
  'Some places are larger in memory, and this is one of them.',
  'I have tried to describe the light, and crossed it out each time.',
  'On the way back we said very little, and meant all of it.',
];

const pick = <T>(from: readonly T[], n: number): T => from[((n % from.length) + from.length) % from.length]!;

export const sampleAuthor = (n: number): string => pick(AUTHORS, n * 7 + Math.floor(n / 10));

export const sampleTitle = (n: number): string =>
  `${pick(TITLES, n)} ${pick(SUBJECTS, Math.floor(n / TITLES.length) + n * 3)}`;

export const sampleSentence = (n: number): string => pick(SENTENCES, n);

/** Returns three paragraphs. */
export const sampleBody = (n: number): string =>
  [0, 1, 2].map(part => [0, 1, 2, 3].map(i => sampleSentence(n * 3 + part * 7 + i * 3)).join(' ')).join('\n\n');

/** Returns a word that occurs in the sample text. */
export const sampleSearchTerm = (n: number): string =>
  pick(['harbour', 'notebook', 'patience', 'window', 'fields', 'dishes', 'memory', 'light'], n);
