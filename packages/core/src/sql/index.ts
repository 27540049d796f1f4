// SQL classification: whether a statement reads or writes, where it can run, and how it affects its session and transaction.
//
// The subfolders, from the lowest layer up: `syntax` and `builtins`, then `fingerprint`, `rewrite` and `statement`, then `transaction`, `catalog` and `classify`. Start reading at `SqlClassifier`.

export * from './cache.ts';
export * from './classifier.ts';
export * from './encodings.ts';
export { NO_EFFECTS, type TransitiveEffects } from './evidence/closure.ts';
export { CatalogSnapshot } from './evidence/database-evidence.ts';
export { CurrentDatabaseFacts } from './evidence/learned-facts.ts';
export { CATALOG_FINGERPRINT_QUERY } from './evidence/questions.ts';
export { readCatalog, type FunctionSourceCache } from './evidence/reading.ts';
export type { SessionSideEffect } from './leftover.ts';
export * from './fingerprint.ts';
export { MAX_FINGERPRINT_BYTES } from './fingerprint-output.ts';
export * from './functions.ts';
export * from './hints.ts';
export * from './insert-with.ts';
export { needsDiskSpace } from './needs-room.ts';
export * from './outcome.ts';
export * from './parser.ts';
export { isRoleSetting, isParserSetting } from './parser-settings.ts';
export * from './reasons.ts';
export * from './repeatable.ts';
export * from './replica-transaction.ts';
export * from './router-commands.ts';
export { toOffsettableQuery } from './rows-query.ts';
export * from './settings.ts';
export * from './statement.ts';
export { findStatementEnds } from './statement-ends.ts';
