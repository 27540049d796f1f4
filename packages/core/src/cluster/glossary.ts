// Short definitions of technical terms. The guided tour and the dashboard show each definition next to the first use of
// its term.

/** Definitions of the terms used in the status, the tour and the dashboard. docs/glossary.md has more detail. */
export const GLOSSARY = {
  primary: 'The server that takes all writes.',
  replica: 'A server that copies the primary and answers reads.',
  router: 'The one address of the cluster. It sends each statement to the right server.',
  WAL: 'The write-ahead log: the primary writes each change there, and replicas replay it.',
  LSN: 'A position in the WAL. The greater it is, the newer the data.',
  lag: 'How far a replica is behind the primary.',
  term: 'The time in which one server is the primary. Each change of the primary starts the next term.',
  timeline: 'A branch of the WAL. Each promotion starts a new one, so that two histories are never mixed up.',
  'synchronous standby': 'A replica that commits wait for: a commit returns when enough of them have it on disk.',
  failover: 'A replica becomes the primary because the old one is gone.',
} as const;

export type GlossaryKey = keyof typeof GLOSSARY;

export interface GlossaryTextSpan {
  readonly text: string;
  /** The glossary entry for this span if the span is a term, or null if the span is plain text. */
  readonly glossaryKey: GlossaryKey | null;
}

const TERM_PATTERN = new RegExp(`\\b(${Object.keys(GLOSSARY).join('|')})s?\\b`);

/** Splits a text at the first occurrence of each glossary term, so that the caller can attach the definition there. */
export function splitAtGlossaryTerms(
  text: string,
  alreadyExplained: ReadonlySet<GlossaryKey> = new Set(),
): readonly GlossaryTextSpan[] {
  const spans: GlossaryTextSpan[] = [];
  const seen = new Set(alreadyExplained);
  let plainText = '';
  let rest = text;
  for (let match = TERM_PATTERN.exec(rest); match !== null; match = TERM_PATTERN.exec(rest)) {
    const glossaryKey = match[1] as GlossaryKey;
    const [matchedText] = match;
    plainText += rest.slice(0, match.index);
    rest = rest.slice(match.index + matchedText.length);
    if (seen.has(glossaryKey)) plainText += matchedText;
    else {
      spans.push({ text: plainText, glossaryKey: null }, { text: matchedText, glossaryKey });
      plainText = '';
      seen.add(glossaryKey);
    }
  }
  return [...spans, { text: plainText + rest, glossaryKey: null }].filter(span => span.text !== '');
}
