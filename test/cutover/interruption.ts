// Interrupts a cutover at one of its steps. A step shows in the copy's requests to its source, or in its files.

import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { nullIfThrows, trySignal } from '@understudy/os';
import { inspectLocalCluster } from '../../packages/server/src/cli/client/target.ts';
import { readImportStatus } from '../../packages/server/src/cluster-dir/import-status.ts';
import type { Interruption } from './scenario.ts';
import type { Source } from './source.ts';

const POLL_MS = 2;
const REQUESTS: Partial<Record<Interruption['step'], RegExp>> = {
  marker: /pg_logical_emit_message|pg_current_xact_id/,
  unlogged: /COPY \S*cache.* TO STDOUT/,
  'slot-drop': /pg_drop_replication_slot/,
};

/**
 * Applies the fault when the cutover in the cluster's directory reaches the step. The returned function ends the wait,
 * repairs the link unless the source is gone for good, and returns the ID of the killed supervisor or null.
 */
export function scheduleInterruption({ step, fault }: Interruption, source: Source, data: string): () => number | null {
  const { paths, supervisorPid } = inspectLocalCluster(data);
  let [isOver, isKilled] = [false, false];
  const apply = (): void => {
    if (isOver) return;
    isOver = true;
    if (fault === 'break-link') {
      source.setLink('cut');
      return source.setLink('up');
    }
    if (fault === 'drop-packets' || fault === 'switch-off') source.setLink('silent');
    if (fault === 'drop-packets') return;
    process.kill(supervisorPid!, 'SIGKILL');
    isKilled = true;
    for (const directory of fault === 'kill' ? [] : ['data', 'data.unfinished']) {
      const text = nullIfThrows(() => readFileSync(join(paths.members, 'n1', directory, 'postmaster.pid'), 'utf8'));
      // A server in single-user mode writes its ID with a minus sign.
      if (text) trySignal(Math.abs(Number.parseInt(text, 10)), 'SIGKILL');
    }
  };
  const signs: Partial<Record<Interruption['step'], () => boolean>> = {
    checks: () => !existsSync(paths.importCutoverFile),
    decided: () => readImportStatus(paths)?.phase !== 'following',
    finished: () => readImportStatus(paths)?.phase === 'finished',
    stored: () => existsSync(paths.state),
  };
  source.onRequest = text => REQUESTS[step]?.test(text) && apply();
  const timer = setInterval(() => signs[step]?.() && apply(), POLL_MS).unref();
  return () => {
    isOver = true;
    clearInterval(timer);
    if (fault !== 'switch-off') source.setLink('up');
    return isKilled ? supervisorPid : null;
  };
}
