// Temporarily delays a replica's replay, for the tour's chapters on lag and stale reads.

import { setTimeout as pause } from 'node:timers/promises';
import type pg from 'pg';
import type { ClusterFacade } from '../api/facade.ts';
import { memberConnectionUrl, withClient } from './connections.ts';

const DELAY_MS = 4000;
const POLL_INTERVAL_MS = 200;

/**
 * Runs `action` while the replica replays each commit late, using `recovery_min_apply_delay`. The replica still
 * receives and acknowledges WAL, so durability is unaffected. The setting is always reset afterwards.
 */
export async function withReplayDelay(facade: ClusterFacade, id: string, action: () => Promise<void>): Promise<void> {
  await withClient(memberConnectionUrl(facade, id), async client => {
    let isActionDone = false;
    try {
      await setDelay(client);
      const reapplyLoop = reapplyDelayUntilDone(client, () => isActionDone);
      // Prevent an unhandled rejection while `action` runs. An error from the loop is still thrown below, once `action`
      // has finished.
      reapplyLoop.catch(() => undefined);
      await action().finally(() => {
        isActionDone = true;
        return reapplyLoop;
      });
    } finally {
      await client.query('alter system reset recovery_min_apply_delay');
      await client.query('select pg_reload_conf()');
    }
  });
}

async function setDelay(client: pg.Client): Promise<void> {
  await client.query(`alter system set recovery_min_apply_delay = ${DELAY_MS}`);
  await client.query('select pg_reload_conf()');
}

/**
 * Sets the delay again whenever it has been reset. The member's agent resets this ALTER SYSTEM setting within seconds
 * (`removeAutoConfOverrides`), and on a slow machine that can happen before the chapter has observed any lag.
 */
async function reapplyDelayUntilDone(client: pg.Client, isActionDone: () => boolean): Promise<void> {
  while (!isActionDone()) {
    await pause(POLL_INTERVAL_MS);
    const { rows } = await client.query<{ ms: string }>(
      "select setting as ms from pg_settings where name = 'recovery_min_apply_delay'",
    );
    if (Number(rows[0]?.ms) !== DELAY_MS && !isActionDone()) await setDelay(client);
  }
}
