// Finds what a request does with portals (the protocol's cursors). A portal lives on one backend until it is closed or
// its transaction ends, so an open portal limits where the rest of the transaction can run.
//
// Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-EXT-QUERY

import type { Statement } from '@understudy/sql';
import { FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import type { ClientMessage, ClientRequest } from './client-request.ts';
import { type OpenPortals } from './description/request-description.ts';

/** Returns the portal that the message names, or null. Cursors and portals share one namespace. */
export function getPortalName({ type, chunk, start, end, targetsPortal }: ClientMessage): string | null {
  if (targetsPortal) return frontend.readDescribeOrCloseTarget(chunk, start, end).name;
  const startsWithName = type === FrontendMessageType.bind || type === FrontendMessageType.execute;
  return startsWithName ? frontend.readName(chunk, start + FRAME_HEADER_BYTES, end) : null;
}

/** Returns the row limit of an Execute message, which is its last field. Zero and below mean all rows. */
export const getRowLimit = ({ chunk, end }: ClientMessage): number =>
  (chunk[end - 4]! << 24) | (chunk[end - 3]! << 16) | (chunk[end - 2]! << 8) | chunk[end - 1]!;

/**
 * Returns true if the client may fetch from one of the request's portals later, because the portal is named or was not
 * read to the end. A request that closes a portal also counts.
 */
export function mayFetchFromPortalLater({ messages }: ClientRequest): boolean {
  let hasUnexecutedBind = false;
  return (
    messages.some(message => {
      const { type } = message;
      if (type === FrontendMessageType.close) return message.targetsPortal;
      if (type !== FrontendMessageType.bind && type !== FrontendMessageType.execute) return false;
      hasUnexecutedBind = type === FrontendMessageType.bind;
      return hasUnexecutedBind ? namesPortal(message) : keepsPortal(message);
    }) || hasUnexecutedBind
  );
}

/** The portal's name is the first field of both Bind and Execute. */
const namesPortal = ({ chunk, start }: ClientMessage): boolean => chunk[start + FRAME_HEADER_BYTES] !== 0;

/** pgJDBC sets a limit of one row whenever it expects none, as for SET and COMMIT. */
const keepsPortal = (execute: ClientMessage): boolean =>
  namesPortal(execute) ||
  (getRowLimit(execute) > 0 && execute.statement?.classification.parsed.statements.every(returnsNoRows) !== true);

/** Returns true for the utility commands that are known to have no result columns and to infer no parameter types. */
export const returnsNoRows = (statement: Statement): boolean =>
  statement.kind === 'session'
    ? statement.effect.kind !== 'execute' && statement.type !== 'cursor'
    : statement.kind === 'transaction' || statement.kind === 'copy';

/** Returns the kind of portals that the request leaves open, if it succeeds. */
export function describeOpenPortals(request: ClientRequest): OpenPortals {
  // A portal that the client has not bound may be a cursor that the primary holds.
  if (request.messages.some(({ targetsPortal, statement }) => targetsPortal && statement === null)) return 'other';
  if (!mayFetchFromPortalLater(request)) return 'none';
  // The last Bind or Execute of each portal that the request binds and does not close.
  const lastMessages = new Map<string, ClientMessage>();
  for (const message of request.messages) {
    const name = getPortalName(message);
    if (name === null) continue;
    if (message.type === FrontendMessageType.close) lastMessages.delete(name);
    else if (isBind(message) || (message.type === FrontendMessageType.execute && lastMessages.has(name)))
      lastMessages.set(name, message);
  }
  const open = [...lastMessages.values()].filter(message => isBind(message) || keepsPortal(message));
  if (open.length === 0) return 'none';
  if (open.some(message => isBind(message) || getRowLimit(message) <= 0)) return 'other';
  return request.hasNextPart || open.some(namesPortal) ? 'paged' : 'unnamed';
}

/** Returns true if the request binds each portal before it uses it, and executes it at most once. */
export function usesOnlyNewPortals({ messages }: ClientRequest): boolean {
  let bound: string | null = null;
  return messages.every(message => {
    const name = getPortalName(message);
    if (name === null) return true;
    const isValid = isBind(message) ? bound === null : name === bound || !usesPortal(message);
    if (message.type !== FrontendMessageType.describe) bound = isBind(message) ? name : null;
    return isValid;
  });
}

const isBind = ({ type }: ClientMessage): boolean => type === FrontendMessageType.bind;

/** Returns true if the request ends the unnamed portal before it uses any portal. A simple Query ends it too. */
export function beginsByEndingUnnamedPortal({ messages }: ClientRequest): boolean {
  const first = messages.find(message => message.type === FrontendMessageType.query || usesPortal(message));
  return first !== undefined && (first.type === FrontendMessageType.query || bindsUnnamedPortal(first));
}

export const closesPortal = ({ type, targetsPortal }: ClientMessage): boolean =>
  type === FrontendMessageType.close && targetsPortal;
export const bindsUnnamedPortal = (message: ClientMessage): boolean => isBind(message) && !namesPortal(message);

const usesPortal = (message: ClientMessage): boolean =>
  message.type !== FrontendMessageType.close && getPortalName(message) !== null;
