// The router's queries about the settings that decide whether a commit waits for the synchronous standbys.

import { BackendMessageType, backend } from '@understudy/wire';
import type { BackendConnection } from '../backend/connection.ts';
import { InternalStatement } from '../backend/internal-statement.ts';
import { type PendingCommit, parseCommitLevel } from './pending-commit.ts';

/**
 * Makes its transaction write a WAL record and wait for the synchronous standbys, which then have all earlier commits
 * too. The statement sets its settings itself, because a client may have changed them on the connection.
 */
export const SYNCHRONOUS_COMMIT_SQL = `SELECT pg_catalog.set_config('synchronous_commit', 'on', true),
  pg_catalog.set_config('client_min_messages', 'warning', true),
  pg_catalog.pg_logical_emit_message(true, 'understudy', '')`;

const COMMIT_SETTINGS_QUERY = new InternalStatement(
  'commit_settings',
  `SELECT pg_catalog.current_setting('synchronous_commit'),
     CASE WHEN pg_catalog.texteq(pg_catalog.current_setting('client_min_messages'), 'error')
       THEN pg_catalog.set_config('client_min_messages', 'warning', true) END`,
);

/** Has the backend report the level of the coming commit, and warn if the commit's wait is cancelled. */
export function checkCommitSettings(commit: PendingCommit, connection: BackendConnection): void {
  COMMIT_SETTINGS_QUERY.send(connection, {
    isInternal: true,
    onMessage: (type, chunk, start, end) => {
      if (type !== BackendMessageType.dataRow) return;
      const [level, shownMessages] = backend.readDataRow(chunk, start, end);
      commit.level = parseCommitLevel(level!);
      commit.hidesWarnings = shownMessages !== null;
    },
  });
}
