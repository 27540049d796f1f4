// SQL classification: whether a statement reads or writes, where it can run, and how it affects its session and transaction.
//
// The subfolders, from the lowest layer up: `syntax` and `builtins`, then `fingerprint`, `rewrite` and `statement`, then `transaction`, `catalog` and `classify`. Start reading at `SqlClassifier`.

export * from './cache.ts';
export * from './classifier.ts';
export * from './encodings.ts';
export { HARMLESS, type Outcome } from './evidence/closure.ts';
export { DatabaseEvidence } from './evidence/database-evidence.ts';
export { LearnedFacts } from './evidence/learned-facts.ts';
export { ASK_FINGERPRINT } from './evidence/questions.ts';
export { readCatalog, type SourceCache } from './evidence/reading.ts';
export type { Leftover } from './leftover.ts';
export * from './fingerprint.ts';
export { MAX_FINGERPRINT_BYTES } from './fingerprint-output.ts';
export * from './functions.ts';
export * from './hints.ts';
export * from './insert-with.ts';
export { needsRoom } from './needs-room.ts';
export * from './outcome.ts';
export * from './parser.ts';
export { isIdentity, isSeenByParser } from './parser-settings.ts';
export * from './reasons.ts';
export * from './repeatable.ts';
export * from './replica-transaction.ts';
export * from './router-commands.ts';
export { rowsQuery } from './rows-query.ts';
export * from './settings.ts';
export * from './statement.ts';
export { statementEnds } from './statement-ends.ts';
