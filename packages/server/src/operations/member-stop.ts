// Prepares the stop of a member's service on several machines. A primary switches over, so that clients see a short
// pause instead of a failover. The service must stop in the end, so it says what that loses instead of refusing.

import { type MemberId, UnderstudyError } from '@understudy/core/cluster';
import { nextMemberStopStep } from '@understudy/core/failover';
import { sleep } from '@understudy/os';
import { findUnloggedRelations } from '@understudy/postgres/instance';
import type { ClusterFacade } from '../api/facade.ts';
import type { ConnectionUrls } from './connection-urls.ts';
import type { OperationContext } from './context.ts';
import type { ReadAdmission } from './read-admission.ts';

/** No further step begins after this time, and each wait of a switchover takes at most this long. */
const STOP_TIMEOUT_MS = 15_000;
/** The transactions that keep an unlogged table from being made logged have this long to end. */
const UNLOGGED_TIMEOUT_MS = 5000;
const POLL_MS = 50;
const RETRY_MS = 500;

interface MemberStopDeps {
  readonly context: OperationContext;
  readonly facade: ClusterFacade;
  readonly reads: ReadAdmission;
  readonly urls: ConnectionUrls;
}

export interface MemberStopOptions {
  /** Returns the members to try as the next primary, in order. Null stands for the best replica. */
  readonly listSuccessors: () => Promise<readonly (MemberId | null)[]>;
  readonly warn: (message: string) => void;
}

/** Follows `nextMemberStopStep` until the member may stop, or the time is up. Never rejects. */
export async function prepareMemberStop(deps: MemberStopDeps, id: MemberId, options: MemberStopOptions): Promise<void> {
  const { context, reads } = deps;
  const startedAtMs = performance.now();
  const warnings = new Set<string>();
  const warn = (message: string): void => {
    if (!warnings.has(message)) options.warn(message);
    warnings.add(message);
  };
  for (let elapsedMs = 0; elapsedMs < STOP_TIMEOUT_MS; elapsedMs = performance.now() - startedAtMs) {
    const step = nextMemberStopStep(context.state, context.reports, id);
    if (step === 'stop') break;
    try {
      // The store may have failed at the first attempt, and an unmarked member could be elected again.
      await reads.markStopping(id);
      if (step === 'wait') await sleep(POLL_MS);
      else {
        const successors = await options.listSuccessors();
        if (successors.length === 0) break;
        await switchOver(deps.facade, successors, elapsedMs > UNLOGGED_TIMEOUT_MS, warn);
      }
    } catch (error) {
      warn(`${id} could not hand over: ${(error as Error).message}`);
      await sleep(RETRY_MS);
    }
  }
  await warnOfUnloggedData(deps, id, warn);
}

/** Throws the refusal of the last successor, or the first error that is not about one successor. */
async function switchOver(
  facade: ClusterFacade,
  [to = null, ...others]: readonly (MemberId | null)[],
  acceptDataLoss: boolean,
  warn: MemberStopOptions['warn'],
): Promise<void> {
  try {
    for (const warning of (await facade.plan({ kind: 'switchover', to, acceptDataLoss: true })).warnings) warn(warning);
    await facade.perform({ kind: 'switchover', to, acceptDataLoss }, STOP_TIMEOUT_MS);
  } catch (error) {
    if (others.length === 0 || !(error instanceof UnderstudyError && error.code === 'intent-refused')) throw error;
    await switchOver(facade, others, acceptDataLoss, warn);
  }
}

async function warnOfUnloggedData(
  { context, urls }: MemberStopDeps,
  id: MemberId,
  warn: MemberStopOptions['warn'],
): Promise<void> {
  const { rule, members } = context.state;
  const endpoint = urls.primaryEndpoint();
  if (rule?.primary !== id || endpoint === null || Object.keys(members).length === 1) return;
  const names = await findUnloggedRelations(endpoint);
  if (names !== null) warn(`${id} stops as the primary. A failover now EMPTIES these unlogged tables: ${names}.`);
}
