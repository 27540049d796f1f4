// Follows the cursors and portals of a transaction that only reads. At READ COMMITTED, the transaction needs nothing
// from its reads once they have all ended, so it can then leave its replica without repeating them.

import { isPlainRead, type StatementCacheEntry } from '@understudy/sql';
import { FrontendMessageType } from '@understudy/wire';
import type { ClientRequest } from './client-request.ts';
import { describeRequest } from './description/describe-request.ts';
import { getPortalName, getRowLimit } from './portals.ts';

const MAX_OPEN_READS = 100;

const isReadOrCursorCommand = ({ parsed }: StatementCacheEntry): boolean =>
  isPlainRead(parsed) ||
  (parsed.sideEffects === 'nothing' &&
    parsed.statements.every(({ type }) => type === 'cursor') &&
    parsed.effects.every(({ kind }) => kind.endsWith('-cursor')));

/**
 * Returns the names of the cursors that are open, and of the portals that may have rows left, after a successful
 * request. Returns null if the request may have done more than read.
 */
export function updateOpenReads(
  before: ReadonlySet<string>,
  request: ClientRequest,
  wasSuspended: boolean,
): ReadonlySet<string> | null {
  if (
    request.runsUnknownSql ||
    !request.texts.every(isReadOrCursorCommand) ||
    describeRequest(request).mayUseTransactionTime
  )
    return null;
  const open = new Set(before);
  for (const effect of request.effects) {
    if (effect.kind === 'declare-cursor') open.add(effect.name);
    else if (effect.kind !== 'close-cursor') continue;
    else if (effect.name === null) open.clear();
    else open.delete(effect.name);
  }
  for (const message of request.messages) {
    const { type } = message;
    const name = getPortalName(message) ?? (type === FrontendMessageType.query ? '' : null);
    if (name === null || type === FrontendMessageType.describe) continue;
    // A named portal counts as finished only if it was read in parts, because drivers close those late or never.
    const staysOpen =
      type === FrontendMessageType.execute && (wasSuspended || (name !== '' && getRowLimit(message) <= 0));
    if (type === FrontendMessageType.bind || staysOpen) open.add(name);
    else open.delete(name);
  }
  return open.size > MAX_OPEN_READS ? null : open;
}
