// Gives a request its description. An application sends the same SQL in the same messages again and again, so the
// description is kept with the classification of the SQL, and ends with it when the catalog changes.

import { type ParsedQuery } from '@understudy/sql';
import { FRAME_HEADER_BYTES, FrontendMessageType } from '@understudy/wire';
import { type ClientRequest, keepDescription } from '../client-request.ts';
import { getRowLimit } from '../portals.ts';
import { analyzeRequest } from './analyze-request.ts';
import { type RequestDescription } from './request-description.ts';
import { bindSettingNames, hasNameParameter } from './statements.ts';
import { mayUseTransactionTime } from './transaction-time.ts';

/** A driver uses two or three forms for one text. The descriptions of further forms replace the earlier ones. */
const MAX_FORMS_PER_QUERY = 8;
/** Most texts of an ORM never return, and a description is as large as the classification itself. */
const UNKEPT_DESCRIPTIONS = 2;
/** A form takes four bits for each message, and must stay a safe integer. */
const MAX_FORM_MESSAGES = 10;

const descriptionsByForm = new WeakMap<ParsedQuery, Map<number | string, RequestDescription>>();

/** Returns the description of the messages that have arrived, for the latest classification of their SQL. */
export function describeRequest(request: ClientRequest): RequestDescription {
  const { texts } = request;
  let { description } = request;
  for (let i = 0; i < texts.length; i++) {
    const { parsed } = texts[i]!;
    if ((parsed.template ?? parsed) !== description?.queries[i]) description = null;
  }
  return description ?? keepDescription(request, findOrAnalyze(request));
}

/**
 * Like {@link describeRequest}, but does not check each text for a newer classification. Use it only after that check
 * in the same turn of the event loop, or for facts that no classification changes.
 */
export const getLastDescription = (request: ClientRequest): RequestDescription =>
  request.description ?? describeRequest(request);

function findOrAnalyze(request: ClientRequest): RequestDescription {
  const text = request.texts[0];
  if (text === undefined || request.texts.length > 1) return analyzeRequest(request);
  const form = getForm(request, text.parsed);
  if (form === null || ++text.runStats.describedCount <= UNKEPT_DESCRIPTIONS) return analyzeRequest(request);
  const parsed = text.parsed.template ?? text.parsed;
  let forms = descriptionsByForm.get(parsed);
  let description = forms?.get(form);
  if (description !== undefined) return description;
  if (forms === undefined || forms.size >= MAX_FORMS_PER_QUERY) descriptionsByForm.set(parsed, (forms = new Map()));
  forms.set(form, (description = analyzeRequest(request)));
  return description;
}

const { query, sync, flush, parse, bind, describe, execute, close } = FrontendMessageType;
/** The first three refer to no prepared statement. */
const FORM_TYPES: readonly number[] = [query, sync, flush, parse, bind, describe, execute, close];
const FORM_INDEX_BY_TYPE = Int8Array.from({ length: 256 }, (_, type) => FORM_TYPES.indexOf(type));

/**
 * Encodes all that `analyzeRequest` reads besides the classification. Returns null unless the request is complete, and
 * concerns one statement and the unnamed portal.
 */
function getForm(request: ClientRequest, parsed: ParsedQuery): number | string | null {
  const { messages, statements } = request;
  if (!request.complete || request.isTruncated || request.runsUnknownSql) return null;
  const hasLatestClassification =
    request.destination === parsed.destination &&
    (request.executedTexts.length === 0 || statements === parsed.statements);
  if (!hasLatestClassification || messages.length === 0 || messages.length > MAX_FORM_MESSAGES) return null;
  let form = (mayUseTransactionTime(request) ? 2 : 1) + (request.usedStaleCatalog ? 2 : 0);
  for (const message of messages) {
    const { type, chunk, start, statement, targetsPortal } = message;
    const index = FORM_INDEX_BY_TYPE[type] ?? -1;
    if (index < 0 || (index > 2 && (statement === null || statement !== messages[0]!.statement))) return null;
    const portalAt = start + FRAME_HEADER_BYTES + (targetsPortal ? 1 : 0);
    if ((targetsPortal || type === bind || type === execute) && chunk[portalAt] !== 0) return null;
    form = 16 * form + 2 * index + (targetsPortal || (type === execute && getRowLimit(message) > 0) ? 1 : 0);
  }
  if (request.hasNextPart) form = -form;
  const { effects } = request;
  return effects.some(hasNameParameter) ? `${form} ${JSON.stringify(bindSettingNames(effects, request))}` : form;
}
