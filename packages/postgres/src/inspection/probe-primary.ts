// Before an existing replica is adopted into the cluster, checks that the replica's machine can open a replication
// connection to the primary.

import { parseLsn } from '@understudy/core/cluster';
import type { PrimaryProbeResult } from '@understudy/core/import';
import { type Endpoint, withConnection } from '../client/connection.ts';
import { REPLICATION_ROLE } from '../config/settings.ts';
import { parseTimelineHistory } from '../formats/timeline-files.ts';

const TIMEOUT_MS = 5000;

/**
 * Connects to the primary as the replication role, and returns its system identifier and WAL position. Never rejects: a
 * failure is returned with its reason.
 */
export async function probePrimary(endpoint: Omit<Endpoint, 'user'>): Promise<PrimaryProbeResult> {
  try {
    return await withConnection(
      { ...endpoint, user: REPLICATION_ROLE },
      { timeoutMs: TIMEOUT_MS },
      async connection => {
        const [systemRows] = await connection.query('IDENTIFY_SYSTEM');
        const row = systemRows?.[0] ?? {};
        const timeline = Number(row['timeline']);
        const [historyRows] = timeline === 1 ? [] : await connection.query(`TIMELINE_HISTORY ${timeline}`);
        const history = parseTimelineHistory(historyRows?.[0]?.['content'] ?? '');
        const walEnd = { timeline, lsn: parseLsn(row['xlogpos'] ?? ''), history };
        return { kind: 'reachable', systemId: row['systemid'] ?? '', walEnd };
      },
    );
  } catch (error) {
    return { kind: 'unreachable', reason: (error as Error).message };
  }
}
