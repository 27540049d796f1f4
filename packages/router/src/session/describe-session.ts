// Describes a session for the list of clients. A request pays only for a few assignments to `SessionHistory`.

import type { RouterClient } from '@understudy/core/activity';
import type { StatementCacheEntry } from '@understudy/sql';
import type { AllComponents } from '../frontend/session-components.ts';
import type { ClientRequest } from '../requests/client-request.ts';
import { describeRequest } from '../requests/description/describe-request.ts';
import type { OpenTransaction } from '../state/open-transaction.ts';
import { formatStatementFingerprint } from '../stats/statement-sampler.ts';

const MAX_SHOWN_TEXTS = 3;
const IDLE_STATES = { I: 'idle', T: 'idle in transaction', E: 'idle in transaction (aborted)' } as const;

/** Times are on the monotonic clock. */
export interface SessionHistory {
  /** The arrival of the last request. */
  requestAtMs: number;
  /** The last time at which the session was seen to be active. It may be early by one tick of the router's timer. */
  activeAtMs: number;
  transaction: OpenTransaction | null;
  transactionAtMs: number;
  /** The texts of the last request that went to a server. */
  texts: readonly StatementCacheEntry[];
}

export type SessionDescription = Pick<
  RouterClient,
  'state' | 'stateAgeMs' | 'stateTag' | 'transactionAgeMs' | 'transactionTag' | 'waitEvent' | 'statement'
>;

/** The work of an active session. */
export interface CurrentWork {
  /** Undefined during the login, and while a long request arrives. */
  readonly request: ClientRequest | undefined;
  readonly isRunning: boolean;
  readonly waitsForClient: boolean;
  readonly waitsForUpload: boolean;
}

/** `work` is null for an idle session. */
export function describeSession(
  { state, backends }: AllComponents,
  history: Readonly<SessionHistory>,
  work: CurrentWork | null,
  nowMs: number,
): SessionDescription {
  const sinceMs = work?.request?.arrivedAtMs ?? history.activeAtMs;
  const stateAgeMs = Math.round(nowMs - sinceMs);
  const texts = work?.request?.texts ?? history.texts;
  const stateTag = `${work ? 'a' : 'i'}${sinceMs.toFixed(3)}`;
  // The router learns only from the response that a request has ended the transaction and begun another.
  const mayHaveEnded = work?.isRunning && work.request !== undefined && describeRequest(work.request).endsTransaction;
  return {
    state: work ? 'active' : IDLE_STATES[state.status],
    stateAgeMs,
    stateTag,
    transactionAgeMs: state.status === 'I' ? work && stateAgeMs : Math.round(nowMs - history.transactionAtMs),
    transactionTag: state.status === 'I' || mayHaveEnded ? stateTag : `t${history.transactionAtMs.toFixed(3)}`,
    waitEvent: work && (backends.isQueued ? 'Router:ServerConnection' : findWait(work)),
    statement: texts.slice(-MAX_SHOWN_TEXTS).map(formatText).join('; '),
  };
}

function findWait({ request, isRunning, waitsForClient, waitsForUpload }: CurrentWork): string | null {
  if (waitsForUpload) return 'Router:UploadMemory';
  if (waitsForClient) return 'Router:Client';
  if (isRunning) return null;
  if (request?.progress.isHeld) return 'Router:Primary';
  return request?.progress.readWait ? 'Router:Replica' : null;
}

/** Thousands of clients run the same few statements. */
const formattedTexts = new WeakMap<StatementCacheEntry, string>();

function formatText(entry: StatementCacheEntry): string {
  const text = formattedTexts.get(entry) ?? formatStatementFingerprint(entry.fingerprint);
  formattedTexts.set(entry, text);
  return text;
}
