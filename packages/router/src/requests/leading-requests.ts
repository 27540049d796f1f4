// Recognizes the requests that a READ COMMITTED transaction can send before it needs the primary.

import { getSoleTransactionControl, isPlainRead } from '@understudy/core/sql';
import { FrontendMessageType } from '@understudy/wire';
import type { ClientMessage, ClientRequest } from './client-request.ts';
import { describeOpenPortals } from './portals.ts';

/**
 * Returns true if the request has the same response inside and outside a READ COMMITTED transaction that has changed
 * nothing, and leaves nothing behind in it.
 */
export function isPlainReadRequest(request: ClientRequest): boolean {
  return isSelfContained(request) && hasOnlyPlainReads(request);
}

/** Returns true if only a row limit keeps the request from being a plain read. */
export function isLimitedReadRequest(request: ClientRequest): boolean {
  const portals = describeOpenPortals(request);
  return (portals === 'unnamed' || portals === 'paged') && isFullyKnown(request) && hasOnlyPlainReads(request);
}

const hasOnlyPlainReads = (request: ClientRequest): boolean =>
  request.texts.every(text => isPlainRead(text.parsed)) && !mayUseTransactionTime(request);

/** Returns true if the request only handles savepoints or changes settings; see `ParsedQuery.isTransactionSetup`. */
export function isSetupRequest(request: ClientRequest): boolean {
  return (
    isFullyKnown(request) &&
    request.texts.every(text => text.parsed.isTransactionSetup) &&
    ['none', 'unnamed'].includes(describeOpenPortals(request)) &&
    !mayUseTransactionTime(request)
  );
}

/** Returns true if the request is just a COMMIT or ROLLBACK without AND CHAIN. */
export function isPlainEndRequest(request: ClientRequest): boolean {
  return (
    isSelfContained(request) &&
    request.statements.length <= 1 &&
    request.texts.every(({ parsed }) => {
      const control = getSoleTransactionControl(parsed);
      return (control?.kind === 'commit' || control?.kind === 'rollback') && !control.chain;
    })
  );
}

/** Returns true if the request may read the start time of its transaction. */
export function mayUseTransactionTime({ texts, messages }: ClientRequest): boolean {
  return texts.some(text => text.parsed.dependsOnTime) || messages.some(containsNowLiteral);
}

/**
 * PostgreSQL reads the string `now` as the transaction's start time wherever it expects a date or a time ("Special
 * Date/Time Inputs" in the manual). The classifier sees neither literals nor parameters, so the bytes are searched.
 */
function containsNowLiteral({ type, chunk, start, end }: ClientMessage): boolean {
  const hasValues =
    type === FrontendMessageType.query || type === FrontendMessageType.parse || type === FrontendMessageType.bind;
  return hasValues && containsLettersNow(chunk, start, end) && NOW_VALUE.test(chunk.toString('latin1', start, end));
}

/** Avoids building a string for most messages. Setting the bit 0x20 turns an ASCII letter into lowercase. */
function containsLettersNow(chunk: Buffer, start: number, end: number): boolean {
  for (let at = start + 2; at < end; at++)
    if ((chunk[at]! | 0x20) === 0x77 && (chunk[at - 1]! | 0x20) === 0x6f && (chunk[at - 2]! | 0x20) === 0x6e)
      return true;
  return false;
}

/** Matches the word as a whole value: a literal, a parameter, or an element of an array, a range or a row. */
const NOW_VALUE = /[^\w ] *now *[^\w ]/i;

const isFullyKnown = (request: ClientRequest): boolean =>
  request.complete && request.kind !== 'function' && !request.runsUnknownSql;

const isSelfContained = (request: ClientRequest): boolean =>
  isFullyKnown(request) && describeOpenPortals(request) === 'none';
