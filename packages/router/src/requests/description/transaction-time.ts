// Recognizes the requests whose result may depend on the start time of their transaction.

import { type CatalogSnapshot, findTraitsOfValues, isTimeDependentFunction, TextTrait } from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import { type ClientRequest } from '../client-request.ts';
import { isQueryOrDml } from './statements.ts';

/**
 * Returns true if the request may read the start time of its transaction. PostgreSQL reads the string `now` as that
 * time wherever it expects a date or a time ("Special Date/Time Inputs" in the manual). The parameters of a write,
 * which may be many, are not searched.
 */
export function mayUseTransactionTime({ texts, messages, queryTraits }: ClientRequest): boolean {
  for (const { parsed } of texts) {
    const kind = parsed.statements[0]?.kind;
    if (parsed.dependsOnTime || kind === 'write' || kind === 'unknown') return true;
  }
  return hasNowValue(messages, queryTraits);
}

/** Returns true if the request asks for the time itself. A column's default or a trigger does not count. */
export function namesTransactionTime({ texts, messages, queryTraits, bytes }: ClientRequest): boolean {
  for (const { parsed } of texts)
    if (parsed.dependsOnTime || parsed.functions.some(({ name }) => isTimeDependentFunction(name))) return true;
  return bytes <= MAX_SMALL_REQUEST_BYTES && hasNowValue(messages, queryTraits);
}

/**
 * Returns false only if the catalog shows that the request does not read the start time of its transaction, not even in
 * a default or a trigger.
 */
export function usesTransactionTime(request: ClientRequest, catalog: CatalogSnapshot | null): boolean {
  const { complete, runsUnknownSql, texts, messages, queryTraits } = request;
  if (!complete || runsUnknownSql || namesTransactionTime(request) || hasNowValue(messages, queryTraits)) return true;
  return texts.some(({ parsed }) => {
    const { statements, unknownRelations, unknownFunctions, referencedNames, namesOfWrites } = parsed;
    const work = statements.filter(({ kind }) => kind !== 'transaction');
    if (work.length === 0 || parsed.onlySetsConstants) return false;
    const isKnown = work.every(isQueryOrDml) && unknownRelations.length + unknownFunctions.length === 0;
    return !isKnown || [referencedNames, namesOfWrites].some(names => catalog?.getReach(names).usesTime !== false);
  });
}

const MAX_SMALL_REQUEST_BYTES = 4096;

/** Longer parameters are assumed to have the word, because other clients would wait for the search. */
const MAX_SEARCHED_BYTES = 16 * 1024 * 1024;

function hasNowValue(messages: ClientRequest['messages'], traits: number): boolean {
  for (const { type, chunk, start, end, statement } of messages) {
    if (type === FrontendMessageType.parse) traits |= statement?.text.traits ?? 0;
    else if (type === FrontendMessageType.bind)
      traits |= end - start > MAX_SEARCHED_BYTES ? TextTrait.now : findTraitsOfValues(chunk, start, end);
  }
  return (traits & TextTrait.now) !== 0;
}
