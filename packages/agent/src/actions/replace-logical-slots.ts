// Replaces the logical slots of a replica with those of the old primary.

import { parseLsn } from '@understudy/core/cluster';
import type { AgentAction, SlotAdjustments } from '@understudy/core/failover';
import {
  readOldestWalLsn,
  recordFormerPrimarySlots,
  removeSlotFiles,
  writeLogicalSlotFiles,
} from '@understudy/postgres/formats';
import { dropLeftoverSlots } from '@understudy/postgres/instance';
import type { ActionContext } from './context.ts';

/** The shutdown writes the replica's dirty buffers. After this time the server is killed, and recovers at its start. */
const SHUTDOWN_TIMEOUT_MS = 10_000;
const DROP_TIMEOUT_MS = 1000;

/**
 * Stops the server, removes the slots in `remove`, and installs the handed-over slots whose WAL the server has. Leaves
 * the server stopped. A handover is tried only once, so that a failure cannot keep the cluster without a primary.
 */
export async function replaceLogicalSlots(
  { server, localState }: ActionContext,
  { remove, handover }: Extract<AgentAction, { kind: 'replace-logical-slots' }>,
): Promise<void> {
  const { account, paths } = server.spec;
  if (handover !== null) localState.recordSlotHandover(handover.checkpointLsn);
  await server.stop(SHUTDOWN_TIMEOUT_MS);
  await removeSlotFiles(paths.dataDirectory, remove);
  if (handover === null) return;
  const oldestWalLsn = await readOldestWalLsn(paths.dataDirectory, parseLsn(handover.checkpointLsn));
  const slots = handover.slots.filter(slot => parseLsn(slot.restartLsn) >= oldestWalLsn);
  await writeLogicalSlotFiles(account, paths.dataDirectory, { slots, files: handover.files });
  // If another member is promoted after all, this one must drop the slots again.
  await recordFormerPrimarySlots(
    paths,
    slots.map(slot => slot.name),
  );
}

/** Drops the leftover slots among `slots`. A failure is only reported, because it must not prevent the promotion. */
export async function dropSlotsBeforePromotion(
  { server, emit }: ActionContext,
  slots: NonNullable<SlotAdjustments['dropIfLeftOver']>,
): Promise<void> {
  try {
    for (const slot of await dropLeftoverSlots(server.endpoint, server.spec.paths, slots, DROP_TIMEOUT_MS))
      emit(
        'slot-dropped',
        `The replication slot ${slot} was dropped on this former primary before its promotion, because the last primary did not have it.`,
        { slot },
      );
  } catch (error) {
    emit(
      'action-failed',
      `Logical replication slots that the last primary did not have could not be dropped, and retain WAL: ${(error as Error).message}`,
    );
  }
}
