// Makes a server retain the WAL that a running copy has not received yet.

import { randomBytes } from 'node:crypto';
import { formatLsn, type Lsn } from '@understudy/core/cluster';
import { succeeds } from '@understudy/os';
import { type Endpoint, openConnection } from '../client/connection.ts';
import { advanceSlot, ensureSlot } from '../instance/slots.ts';

const QUERY_TIMEOUT_MS = 60_000;

export interface WalRetention {
  /**
   * Call this after the backup's checkpoint, which removes the slot if the checkpoint before it lies further back than
   * `max_slot_wal_keep_size`, although the copy needs none of that WAL. Throws connection errors.
   */
  renewIfLost(): Promise<void>;
  /** Lets the server remove the WAL before `lsn`. Calls must not overlap. Reconnects, and never rejects. */
  advance(lsn: Lsn): Promise<void>;
  close(): void;
}

/**
 * Retains the WAL from the server's last checkpoint on, in a temporary slot, which cannot be left behind. If
 * `lastingSlot` names a slot for the time after the copy, that is created and advanced too. Throws connection errors.
 */
export async function retainWal(
  source: Endpoint,
  lastingSlot: string | null,
  signal?: AbortSignal,
): Promise<WalRetention> {
  let slots = await createSlots(source, lastingSlot, signal);
  const renewIfLost = async (): Promise<void> => {
    if (await slots.isIntact()) return;
    slots.close();
    slots = await createSlots(source, lastingSlot, signal);
  };
  return {
    renewIfLost,
    // If the source stays lost, or removes needed WAL meanwhile, the copy's own connections report that.
    advance: async lsn => void (await succeeds(slots.advance(lsn).catch(renewIfLost))),
    close: () => slots.close(),
  };
}

async function createSlots(source: Endpoint, lastingSlot: string | null, signal: AbortSignal | undefined) {
  const options = { timeoutMs: QUERY_TIMEOUT_MS, signal };
  const connection = await openConnection(source, options);
  const slot = `understudy_copy_${randomBytes(4).toString('hex')}`;
  // Any error drops a session's temporary slots, and errors are expected for the lasting slot.
  let lasting: { readonly session: typeof connection; readonly slot: string } | undefined;
  const close = (): void => {
    connection.close();
    lasting?.session.close();
  };
  try {
    await connection.runWithTimeout(options, async () => {
      await connection.query(`CREATE_REPLICATION_SLOT "${slot}" TEMPORARY PHYSICAL RESERVE_WAL`);
    });
    if (lastingSlot !== null) {
      const session = await openConnection(source, options);
      lasting = { session, slot: lastingSlot };
      await session.runWithTimeout(options, () => ensureSlot(session, lastingSlot));
    }
  } catch (error) {
    close();
    throw error;
  }
  const advance = async (lsn: Lsn): Promise<void> => {
    await connection.query(`SELECT pg_catalog.pg_replication_slot_advance(slot_name, '${formatLsn(lsn)}')
      FROM pg_catalog.pg_replication_slots WHERE slot_name = '${slot}' AND restart_lsn < '${formatLsn(lsn)}'`);
    // The source's agent may be using the slot at this moment. The next call makes up for that.
    await lasting?.session
      .runWithTimeout(options, () => advanceSlot(lasting.session, lasting.slot, lsn))
      .catch(() => undefined);
  };
  // PostgreSQL ends the session of a slot that it invalidates (InvalidatePossiblyObsoleteSlot in slot.c).
  const isIntact = (): Promise<boolean> =>
    succeeds(connection.runWithTimeout(options, () => connection.query('SELECT')));
  return { isIntact, advance: (lsn: Lsn) => connection.runWithTimeout(options, () => advance(lsn)), close };
}
