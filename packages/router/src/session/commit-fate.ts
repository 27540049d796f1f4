import { performance } from 'node:perf_hooks';
import { lookFor, lookInLife, type Topology, type UnansweredCommit } from '@understudy/core/routing';
import type { ServerConnection } from '../servers/server-connection.ts';
import type { LostCommit } from '../units/pending-commit.ts';
import { learnPeer } from '../servers/transaction-id.ts';
import { listenAgain } from './listening.ts';
import type { SessionParts } from './session-parts.ts';

export type CommitFate =
  | { readonly kind: 'committed' | 'rolled-back' }
  /** `why`: for people. */
  | { readonly kind: 'unknown'; readonly why: string };

const COMMITTED: CommitFate = { kind: 'committed' };
export const ROLLED_BACK: CommitFate = { kind: 'rolled-back' };
const unknown = (why: string): CommitFate => ({ kind: 'unknown', why });

/** Asks the next primary what has become of a commit, or the same one when that has come back. */
export async function fateOf(commit: LostCommit, { context, servers, state }: SessionParts, untilMs: number): Promise<CommitFate> {
  const { id } = commit;
  // Without a write there is nothing that could be missing.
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

/** A primary that takes no connection yet, or does not know yet, is asked again after this. */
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

/** The connection may have the settings of another client, who waits for nobody. */
const WAIT_FOR_REPLICAS = `SELECT pg_catalog.set_config('synchronous_commit', 'on', true), pg_catalog.pg_logical_emit_message(true, 'understudy', '')`;

/** The primary is the same: the server was started again, or only the connection is gone. Null: it is not known yet. */
async function statusHere(commit: UnansweredCommit, connection: ServerConnection, { restart }: Topology): Promise<CommitFate | null> {
  learnPeer(connection);
  await connection.ask('SELECT 1');
  const look = lookInLife(commit, connection.life, restart);
  if (look.kind === 'rolled-back' || look.kind === 'unknown') return look;
  if (look.kind === 'wait') return null;
  const fate = await statusOf(commit.id, connection);
  // It may still wait for replicas. What is committed behind it is acknowledged only when it is.
  if (fate?.kind === 'committed' && connection.life?.startedAtMs === commit.life?.startedAtMs) await connection.ask(WAIT_FOR_REPLICAS);
  return fate;
}

/** Null: it is still under way. */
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
