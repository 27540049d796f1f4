// The panel with pg_stat_statements, added up over all members. It queries the servers only when the user asks.

import { signal } from '@preact/signals';
import type { JSX } from 'preact';
import type { StatementStatisticsResponse } from '../../../server/src/api/types.ts';
import { ApiError, fetchStatementStatistics } from '../api/client.ts';
import { formatCount, formatDuration } from '../model/format.ts';
import { apiToken, askForToken, onLock } from '../state/store.ts';
import { MessageText } from './message-text.tsx';
import { StatementTable } from './statements.tsx';

/** The last response, or the text of the last error. */
const statistics = signal<StatementStatisticsResponse | string | null>(null);

onLock(() => (statistics.value = null));

async function load(): Promise<void> {
  if (apiToken.value === null) return askForToken();
  const result = await fetchStatementStatistics(apiToken.value).catch((error: Error) =>
    error instanceof ApiError ? `${error.message} ${error.action}` : error.message,
  );
  if (apiToken.value !== null) statistics.value = result;
}

export function StatementStatisticsPanel(): JSX.Element {
  const result = statistics.value;
  const missing = typeof result === 'object' ? (result?.missingMembers ?? []) : [];
  return (
    <section class="panel statement-statistics" aria-labelledby="statement-statistics-title">
      <header class="panel-head">
        <h2 id="statement-statistics-title">Statement statistics</h2>
        <span class="aside">
          pg_stat_statements of all members{missing.length > 0 && ` except ${missing.join(', ')}`}
        </span>
        <button type="button" class="button" onClick={() => void load()}>
          {result === null ? 'Load' : 'Refresh'}
        </button>
      </header>
      {typeof result === 'string' && (
        <p class="empty">
          <MessageText text={result} />
        </p>
      )}
      {typeof result === 'object' && result !== null && (
        <StatementTable
          label="Statements by total time"
          columns={['Database', 'Statement', 'Calls', 'Total', 'Mean']}
          isEmpty={result.statements.length === 0}
        >
          {result.statements.map(({ database, role, query, calls, totalMs, meanMs }) => (
            <tr key={`${database} ${role} ${query}`}>
              <td title={role}>{database}</td>
              <td>
                <code title={query}>{query}</code>
              </td>
              <td>{formatCount(calls)}</td>
              <td>{formatDuration(totalMs)}</td>
              <td>{formatDuration(meanMs)}</td>
            </tr>
          ))}
        </StatementTable>
      )}
    </section>
  );
}
