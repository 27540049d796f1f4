// Decides whether two reads are identical, so that they can share an execution.

import type { MemberId } from '@understudy/core/cluster';
import type { ConsistencyLevel } from '@understudy/core/routing';
import { BackendMessageType, FRAME_HEADER_BYTES, FrontendMessageType, frontend } from '@understudy/wire';
import type { ClientPreparedStatement } from '../backend/prepared-statements.ts';
import type { ClientMessage, ClientRequest } from '../requests/client-request.ts';

/** The response to a shared read is kept in memory up to this size. After a larger one, each client reads alone. */
export const MAX_SHARED_RESPONSE_BYTES: number = 256 * 1024;

/** Everything that determines the response to a read, apart from the data. */
export interface ReadIdentity {
  readonly request: ClientRequest;
  /** `PoolUser.signature`, which covers the login role, the database and their default settings. */
  readonly user: string;
  /** `SettingValueMap.signature`, which covers SET ROLE and the client's encoding too. */
  readonly settings: string;
  readonly level: ConsistencyLevel;
  readonly route: 'auto' | 'primary' | 'replica';
  /** The replica of the session's last read. The session may have to stay there, so that it never sees older data. */
  readonly lastReplicaId: MemberId | null;
}

/** Returns an FNV-1a hash of the text, parameters and formats. Identical reads have the same hash. */
export function hashRead({ messages }: ClientRequest): number {
  let hash = messages[0]?.statement?.text.hash ?? 0;
  for (const message of messages) {
    const { type, chunk, end } = message;
    if (type !== FrontendMessageType.bind && type !== FrontendMessageType.query) continue;
    for (let i = findComparedBytes(message); i < end; i++) hash = Math.imul(hash ^ (chunk[i] as number), 0x01000193);
  }
  // V8 stores up to 31 bits without an allocation, and the high bits are the better mixed ones.
  return hash >>> 2;
}

/** Returns true if one response is right for both reads. Their plans must allow both to share. */
export function areIdenticalReads(a: ReadIdentity, b: ReadIdentity): boolean {
  const [ours, theirs] = [a.request.messages, b.request.messages];
  return (
    a.user === b.user &&
    a.settings === b.settings &&
    a.level.kind === b.level.kind &&
    a.route === b.route &&
    a.lastReplicaId === b.lastReplicaId &&
    ours.length === theirs.length &&
    ours.every((message, i) => isSameMessage(message, theirs[i] as ClientMessage)) &&
    isSameStatement(ours[0] as ClientMessage, theirs[0]?.statement ?? null)
  );
}

/**
 * A statement that was prepared earlier keeps the parameter types and columns that its client was told, so its text
 * alone does not identify it.
 */
function isSameStatement({ type, statement }: ClientMessage, other: ClientPreparedStatement | null): boolean {
  if (statement === null || other === null) return statement === other;
  return type === FrontendMessageType.parse
    ? statement.text === other.text && (statement.clientName === '') === (other.clientName === '')
    : statement.backendStatement === other.backendStatement;
}

function isSameMessage(a: ClientMessage, b: ClientMessage): boolean {
  if (a.type !== b.type || a.targetsPortal !== b.targetsPortal) return false;
  let [i, j] = [findComparedBytes(a), findComparedBytes(b)];
  if (a.end - i !== b.end - j) return false;
  while (i < a.end) if (a.chunk[i++] !== b.chunk[j++]) return false;
  return true;
}

/** Returns where the part of a message begins that does not depend on the client's name for the statement. */
function findComparedBytes({ type, chunk, start, end, targetsPortal }: ClientMessage): number {
  if (type === FrontendMessageType.bind) return frontend.findBindParametersOffset(chunk, start, end);
  const namesStatement =
    type === FrontendMessageType.parse || (type === FrontendMessageType.describe && !targetsPortal);
  return namesStatement ? end : start + FRAME_HEADER_BYTES;
}

const SHAREABLE_MESSAGE_TYPES: ReadonlySet<number> = new Set([
  BackendMessageType.parseComplete,
  BackendMessageType.bindComplete,
  BackendMessageType.parameterDescription,
  BackendMessageType.rowDescription,
  BackendMessageType.dataRow,
  BackendMessageType.commandComplete,
  BackendMessageType.noticeResponse,
]);

/**
 * Returns the response at the start of `output`, including its ReadyForQuery. Returns null if it is incomplete, or has
 * a message that concerns only its own client, such as an error.
 */
export function findShareableResponse(output: Buffer): Buffer | null {
  for (let at = 0; at + FRAME_HEADER_BYTES <= output.length;) {
    const type = output[at] as number;
    at += 1 + output.readUInt32BE(at + 1);
    if (type === BackendMessageType.readyForQuery) return at <= output.length ? output.subarray(0, at) : null;
    if (!SHAREABLE_MESSAGE_TYPES.has(type)) return null;
  }
  return null;
}
