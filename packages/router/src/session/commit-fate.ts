// Resolves in-doubt commits: the connection to the primary was lost after a commit was sent and before it was confirmed.
//
// The router obtains the transaction ID before every commit (see `trackCommit`). After a loss it waits for a primary and calls pg_xact_status() there. That call alone is not safe: if the transaction's WAL never reached the new primary, or was not flushed before a restart, the same ID may since have been assigned to another transaction. Each promotion and restart therefore records a transaction ID boundary. An ID at or above the boundary was rolled back, and an ID below it can be looked up. Without a usable boundary the status is unknown.
//
// If the same server is still running and only the connection was lost, the commit may be visible but not yet replicated. The router then commits a WAL record of its own synchronously before it reports success.

import { performance } from 'node:perf_hooks';
import { lookFor, lookInLife, type Topology, type UnansweredCommit } from '@understudy/core/routing';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { LostCommit } from '../units/pending-commit.ts';
import { learnPeer } from '../servers/transaction-id.ts';
import { listenAgain } from './listening.ts';
import type { SessionParts } from './session-parts.ts';

export type CommitFate =
  | { readonly kind: 'committed' | 'rolled-back' }
  /** `why` is a human-readable explanation. */
  | { readonly kind: 'unknown'; readonly why: string };

const COMMITTED: CommitFate = { kind: 'committed' };
export const ROLLED_BACK: CommitFate = { kind: 'rolled-back' };
const unknown = (why: string): CommitFate => ({ kind: 'unknown', why });

/** Determines whether a lost commit took effect, by querying the next primary, or the same one once it is back. Retries until `deadlineAtMs` (monotonic clock), and then returns `unknown`. */
export async function fateOf(commit: LostCommit, { context, servers, state }: SessionParts, untilMs: number): Promise<CommitFate> {
  const { id } = commit;
  // A transaction without an ID wrote nothing, so nothing can be missing.
  if (id === null) return commit.mayWriteLast ? unknown('a cursor WITH HOLD may have written at the commit') : COMMITTED;
  for (;;) {
    if (servers.hasEnded) return unknown('its client is gone');
    const { topology } = context.watch;
    const written = { ...commit, id };
    const look = lookFor(written, topology, context.watch.xidBoundaries);
    if (look.kind === 'rolled-back' || look.kind === 'unknown') return look;
    if (look.kind !== 'wait') {
      const fate = await askPrimary(written, look.kind, topology, { servers, state }).catch(() => null);
      if (fate !== null) return fate;
    }
    const leftMs = untilMs - performance.now();
    if (leftMs <= 0) return unknown('no primary could be asked in time');
    await context.watch.nextTopology(Math.min(leftMs, LOOK_AGAIN_MS)).over;
  }
}

/** Interval between attempts while the primary refuses connections or has no definite status yet. */
const LOOK_AGAIN_MS = 100;

async function askPrimary(
  commit: UnansweredCommit,
  how: 'ask' | 'ask-again',
  topology: Topology,
  { servers, state }: Pick<SessionParts, 'servers' | 'state'>,
): Promise<CommitFate | null> {
  const { term, primary } = topology;
  if (primary.kind !== 'open') return null;
  const kept = servers.primary;
  const connection = kept !== null && !kept.lost && kept.term === term ? kept : await servers.acquire(primary.server, 'primary', term);
  if (connection !== kept) await listenAgain(connection, state.pins.channels);
  return how === 'ask' ? await statusOf(commit.id, connection) : await statusHere(commit, connection, topology);
}

/** Commits a WAL record and waits for the synchronous standbys. It sets synchronous_commit, because the connection may have another client's setting. */
const WAIT_FOR_REPLICAS = `SELECT pg_catalog.set_config('synchronous_commit', 'on', true), pg_catalog.pg_logical_emit_message(true, 'understudy', '')`;

/** Queries the status when the primary has not changed: the server restarted, or only the connection was lost. Returns null if the status is not known yet. */
async function statusHere(commit: UnansweredCommit, connection: ServerConnection, { restart }: Topology): Promise<CommitFate | null> {
  learnPeer(connection);
  await connection.ask('SELECT 1');
  const look = lookInLife(commit, connection.life, restart);
  if (look.kind === 'rolled-back' || look.kind === 'unknown') return look;
  if (look.kind === 'wait') return null;
  const fate = await statusOf(commit.id, connection);
  // The commit may still be waiting for the standbys. A later commit is acknowledged only after they have received this one too.
  if (fate?.kind === 'committed' && connection.life?.startedAtMs === commit.life?.startedAtMs) await connection.ask(WAIT_FOR_REPLICAS);
  return fate;
}

/** Returns null while the transaction is still in progress. */
async function statusOf(id: string, connection: ServerConnection): Promise<CommitFate | null> {
  const [row] = await connection.ask(`SELECT pg_catalog.pg_xact_status('${id}')`);
  switch (row?.[0]) {
    case 'committed':
      return COMMITTED;
    case 'aborted':
      return ROLLED_BACK;
    case 'in progress':
      return null;
    default:
      return unknown('the new primary does not know it any more');
  }
}
