// Finds out whether a session has lost an acknowledged commit with its primary. That can happen only to a commit that
// did not wait for a synchronous standby. A server loses only the end of its WAL, so if the session's last such commit
// has survived, all have.

import { performance } from 'node:perf_hooks';
import {
  hasSurvivedRestart,
  type InDoubtCommit,
  isXidKnownToSuccessor,
  planCommitStatusCheck,
  planCommitStatusCheckOnSamePrimary,
} from '@understudy/core/routing';
import { ADDRESS_AND_SERVER_RUN_ID_COLUMNS, parseServerRunId } from '../backend/transaction-id.ts';
import { type SessionContext } from '../frontend/session-context.ts';
import { type AsynchronousCommit } from '../requests/pending-commit.ts';

const RETRY_INTERVAL_MS = 100;

/**
 * Waits for a primary, and returns the commit as a later stop of that primary must check it. Returns null if the commit
 * is lost, or nothing proves within `holdTimeoutMs` that it is not. Never rejects.
 *
 * @param onWait Called after each wait for the topology.
 */
export async function findSurvivingCommit(
  commit: AsynchronousCommit,
  context: SessionContext,
  onWait: () => void,
): Promise<AsynchronousCommit | null> {
  const { topologyTracker, options, positions } = context;
  const deadlineAtMs = performance.now() + options.holdTimeoutMs;
  while (performance.now() < deadlineAtMs && !positions.isStopped) {
    const { term, primary, history, externalRestart } = topologyTracker.topology;
    if (commit.isFlushed && commit.term === term) return commit;
    const isInHistory = history.some(({ timeline }) => timeline === commit.precedesTimeline);
    if (isInHistory || hasSurvivedRestart(commit, externalRestart)) return { ...commit, term };
    const outcome = await askPrimary(commit, context).catch(() => 'wait' as const);
    if (outcome !== 'wait' && primary.kind === 'open') {
      // Without a usable transaction ID, the evidence is what the new primary had replayed as a replica.
      if (outcome === null && !positions.hasReplayed(primary.server, commit)) return null;
      const { timeline } = primary.server;
      const survivor = { ...commit, transaction: outcome, term, isFlushed: term !== commit.term };
      return timeline === commit.transaction?.timeline ? survivor : { ...survivor, precedesTimeline: timeline };
    }
    await topologyTracker.waitForNextTopology(RETRY_INTERVAL_MS).finished;
    onWait();
  }
  return null;
}

async function askPrimary(
  acknowledged: AsynchronousCommit,
  { topologyTracker: { topology, xidBoundaries }, positions }: SessionContext,
): Promise<InDoubtCommit | 'wait' | null> {
  const { primary, term, restart } = topology;
  const monitor = positions.primaryProber?.monitor;
  if (primary.kind !== 'open' || monitor === undefined) return 'wait';
  const commit = acknowledged.transaction;
  if (commit === null) return null;
  const serverRun = parseServerRunId((await monitor.query(`SELECT ${ADDRESS_AND_SERVER_RUN_ID_COLUMNS}`))[0]);
  let step = planCommitStatusCheck(commit, topology, xidBoundaries);
  if (step.kind === 'check-same-primary') step = planCommitStatusCheckOnSamePrimary(commit, serverRun, restart);
  if (step.kind !== 'query-status' && !isXidKnownToSuccessor(acknowledged, topology))
    return step.kind === 'wait' ? 'wait' : null;
  const [row] = await monitor.query(`SELECT pg_catalog.pg_xact_status('${commit.xid}')`);
  return row?.[0] === 'committed' ? { xid: commit.xid, term, timeline: primary.server.timeline, serverRun } : null;
}
