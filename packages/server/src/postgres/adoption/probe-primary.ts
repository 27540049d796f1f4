// Checks, before a replica is adopted, that its machine can open a replication connection to the cluster's primary.

import type { PrimaryIdentification } from '@understudy/core/adoption';
import { parseLsn } from '@understudy/core/cluster';
import { type Endpoint, withConnection } from '../client/connection.ts';
import { REPLICATION_ROLE } from '../config/settings.ts';
import { parseTimelineHistory } from '../formats/timeline-files.ts';

const TIMEOUT_MS = 5000;

/**
 * Connects to the primary as the replication role, and returns its system identifier and WAL position. Never rejects: a
 * failure is returned with its reason.
 */
export async function probePrimary(endpoint: Omit<Endpoint, 'user'>): Promise<PrimaryIdentification> {
  try {
    return await withConnection(
      { ...endpoint, user: REPLICATION_ROLE },
      { timeoutMs: TIMEOUT_MS },
      async connection => {
        const [system] = await connection.query('IDENTIFY_SYSTEM');
        const row = system?.[0] ?? {};
        const timeline = Number(row['timeline']);
        const [file] = timeline === 1 ? [] : await connection.query(`TIMELINE_HISTORY ${timeline}`);
        const history = parseTimelineHistory(file?.[0]?.['content'] ?? '');
        const end = { timeline, lsn: parseLsn(row['xlogpos'] ?? ''), history };
        return { kind: 'reachable', systemId: row['systemid'] ?? '', end };
      },
    );
  } catch (error) {
    return { kind: 'unreachable', why: (error as Error).message };
  }
}
