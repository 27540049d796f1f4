// Temporarily delays a replica's replay, for the tour's chapters on lag and stale reads.

import { setTimeout as pause } from 'node:timers/promises';
import type pg from 'pg';
import type { ClusterFacade } from '../api/facade.ts';
import { memberUrl, withClient } from './connections.ts';

const DELAY_MS = 4000;
const POLL_INTERVAL_MS = 200;

/**
 * Runs `action` while the replica replays each commit late. The replica still receives and acknowledges WAL, so
 * durability is unaffected. The setting is always reset afterwards.
 */
export async function withReplayDelay(facade: ClusterFacade, id: string, action: () => Promise<void>): Promise<void> {
  await withClient(memberUrl(facade, id), async client => {
    let isOver = false;
    try {
      await setDelay(client);
      const keeper = keepDelay(client, () => isOver);
      // Prevent an unhandled rejection while `action` runs. An error of the loop is still thrown below, once `action` has finished.
      keeper.catch(() => undefined);
      await action().finally(() => {
        isOver = true;
        return keeper;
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

/** Sets the delay again whenever it disappears. The member's agent resets this ALTER SYSTEM setting within seconds (`removeOverrides`), and on a slow machine that can happen before the chapter has observed any lag. */
async function keepDelay(client: pg.Client, isOver: () => boolean): Promise<void> {
  while (!isOver()) {
    await pause(POLL_INTERVAL_MS);
    const { rows } = await client.query<{ ms: string }>(
      "select setting as ms from pg_settings where name = 'recovery_min_apply_delay'",
    );
    if (Number(rows[0]?.ms) !== DELAY_MS && !isOver()) await setDelay(client);
  }
}
