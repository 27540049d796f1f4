// SQL classification: whether a statement reads or writes, where it can run, and how it affects its session and
// transaction.
//
// The subfolders, from the lowest layer up: `syntax` and `builtins`, then `fingerprint`, `rewrite` and `statement`,
// then `transaction`, `catalog` and `classify`. Start reading at `SqlClassifier`.

export { EXTENSION_FUNCTION_KEY, type ExtensionFunctions, FUNCTION_BEHAVIORS } from './builtins/extensions.ts';
export { getBuiltinCategory } from './builtins/functions.ts';
export { isParserSetting, isRoleSetting, PARSER_SETTINGS } from './builtins/parser-settings.ts';
export { isTimeDependentFunction } from './builtins/time-functions.ts';
export {
  CATALOG_CHANGE_COUNT_QUERY,
  EXTENSIONS_PART,
  FIRST_NORMAL_OID,
  SETTING_OBJECTS_PART,
} from './catalog/catalog-fingerprint.ts';
export { CatalogGraph } from './catalog/catalog-graph.ts';
export { CatalogIndex } from './catalog/catalog-index.ts';
export { CatalogSnapshot } from './catalog/catalog-snapshot.ts';
export * from './catalog/database-facts.ts';
export { NO_EFFECTS, type TransitiveEffects } from './catalog/dependency-closure.ts';
export { listMentionedSettings, listSettingsInLiterals, UNNAMED_SETTING } from './catalog/dynamic-sql.ts';
export { ANY_SETTING, COMMIT_SETTINGS } from './catalog/function-source.ts';
export { LatestCatalogLookup } from './catalog/latest-facts.ts';
export { PREFER_SCANS_SQL } from './catalog/queries.ts';
export { PREPARE_CATALOG_POLLS_SQL, READ_CATALOG_ACTIVITY_SQL, readCatalogChanges } from './catalog/read-catalog.ts';
export * from './catalog/recent-definitions.ts';
export { mayChangeSearchPath } from './catalog/search-path.ts';
export { type FirstArgument, forEachFirstArgument } from './catalog/setting-helpers.ts';
export * from './classify/classifier.ts';
export * from './classify/script-resets.ts';
export * from './classify/segmented-cache.ts';
export * from './classify/statement-cache.ts';
export { MAX_FINGERPRINT_BYTES } from './fingerprint/buffer.ts';
export * from './fingerprint/fingerprinter.ts';
export { redactStatement, replaceConstants } from './fingerprint/redact.ts';
export * from './fingerprint/text-traits.ts';
export * from './replay/insert-values.ts';
export * from './replay/replayable.ts';
export type { StatementFact } from './statement/facts.ts';
export * from './statement/hints.ts';
export * from './statement/parsed-query.ts';
export * from './statement/reasons.ts';
export * from './statement/router-commands.ts';
export * from './statement/session-setup.ts';
export * from './statement/set-statement.ts';
export * from './statement/side-effects.ts';
export * from './syntax/encodings.ts';
export * from './syntax/parser.ts';
export { findStatementEnds } from './syntax/statement-ends.ts';
export { foldIdentifier, tokenizeSql, truncateIdentifier } from './syntax/tokenizer.ts';
export * from './transaction/modes.ts';
export * from './transaction/pending-ddl.ts';
export { splitTransactionQuery } from './transaction/split-query.ts';
export * from './transaction/state.ts';
export { type ReadyForQueryStatus } from './transaction/state.ts';
