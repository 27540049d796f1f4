// The panel with a live sample of routed statements, listed one by one or aggregated by query text.

import type { JSX } from 'preact';
import { formatCount, formatDuration } from '../model/format.ts';
import { filterStatementStats, type StatementStatsOrder, sortStatementStats } from '../model/statement-stats.ts';
import { filterStatements, type StatementFilter, type StatementListItem } from '../model/statements.ts';
import {
  recentStatements,
  statementFilter,
  statementStats,
  statementStreamState,
  statementViewMode,
  unwatchStatements,
  watchStatements,
} from '../state/statements.ts';
import { apiToken, askForToken } from '../state/store.ts';
import { ExplainCommand } from './explain-command.tsx';
import { Icon } from './icons.tsx';

const MAX_ROWS_SHOWN = 60;
const KIND_LABELS: Readonly<Record<StatementFilter['kind'], string>> = {
  all: 'All',
  read: 'Reads',
  write: 'Writes',
  other: 'Other',
};

const VIEW_LABELS = { each: 'One by one', slowest: 'Slowest', busiest: 'Most frequent' } as const;

/**
 * Shows which server ran each statement, and why. The router samples statements only while a viewer, such as this
 * panel, is watching them.
 */
export function StatementsPanel(): JSX.Element {
  const state = statementStreamState.value;
  return (
    <section class="panel statements" aria-labelledby="statements-title">
      <header class="panel-head">
        <h2 id="statements-title">Routed statements</h2>
        <span class="aside" role="status">
          {state
            ? (state.errorMessage ?? `${formatCount(state.totalCount)} seen so far`)
            : 'a live sample, without literals'}
        </span>
        <button type="button" class="button" aria-pressed={state !== null} onClick={toggleWatching}>
          <Icon name={state ? 'pause' : 'play'} /> {state ? 'Stop' : 'Watch'}
        </button>
      </header>
      {state && <LiveStatements />}
    </section>
  );
}

function toggleWatching(): void {
  if (statementStreamState.value) unwatchStatements();
  else if (apiToken.value === null) askForToken();
  else void watchStatements(apiToken.value);
}

function LiveStatements(): JSX.Element {
  const filter = statementFilter.value;
  return (
    <>
      <div class="filter">
        <div class="segments" role="group" aria-label="Shown">
          {(Object.keys(VIEW_LABELS) as (keyof typeof VIEW_LABELS)[]).map(view => (
            <button
              key={view}
              type="button"
              aria-pressed={view === statementViewMode.value}
              onClick={() => (statementViewMode.value = view)}
            >
              {VIEW_LABELS[view]}
            </button>
          ))}
        </div>
        <input
          type="search"
          aria-label="Filter statements"
          placeholder="Filter: select posts, n2, fresh …"
          value={filter.text}
          onInput={event => (statementFilter.value = { ...filter, text: event.currentTarget.value })}
        />
        <div class="segments" role="group" aria-label="Statements that">
          {(Object.keys(KIND_LABELS) as StatementFilter['kind'][]).map(kind => (
            <button
              key={kind}
              type="button"
              aria-pressed={kind === filter.kind}
              onClick={() => (statementFilter.value = { ...filter, kind })}
            >
              {KIND_LABELS[kind]}
            </button>
          ))}
        </div>
      </div>
      {statementViewMode.value === 'each' ? (
        <RecentStatements />
      ) : (
        <StatementStatsTable order={statementViewMode.value} />
      )}
    </>
  );
}

function RecentStatements(): JSX.Element {
  const matching = filterStatements(recentStatements.value, statementFilter.value).slice(0, MAX_ROWS_SHOWN);
  return (
    <StatementTable
      label="Statements, newest first"
      columns={['Server', 'Statement', 'Why there', 'Waited', 'Took']}
      isEmpty={matching.length === 0}
    >
      {matching.map(statement => (
        <StatementRow key={statement.key} statement={statement} />
      ))}
    </StatementTable>
  );
}

/** Lists the slowest or most frequent statements. Statements that differ only in their literals share a row. */
function StatementStatsTable({ order }: { readonly order: StatementStatsOrder }): JSX.Element {
  const sorted = sortStatementStats(statementStats.value.values(), order);
  const matching = filterStatementStats(sorted, statementFilter.value).slice(0, MAX_ROWS_SHOWN);
  return (
    <StatementTable
      label={VIEW_LABELS[order]}
      columns={['Servers', 'Statement', 'Seen', 'Slowest', 'Mean']}
      isEmpty={matching.length === 0}
    >
      {matching.map(({ text, kind, count, sumMs, maxMs, members, reasons }) => (
        <tr key={text} class={`statement-${kind}`}>
          <td>{members.join(' ')}</td>
          <td>
            <details>
              <summary title="Show why it runs there, and how to get its plan">
                <code>{text}</code>
              </summary>
              {members.map(member => (
                <p key={member}>
                  <b>{member}</b>: {reasons[member]}
                </p>
              ))}
              <ExplainCommand text={text} />
            </details>
          </td>
          <td>{formatCount(count)}</td>
          <td>{formatDuration(maxMs)}</td>
          <td>{formatDuration(sumMs / count)}</td>
        </tr>
      ))}
    </StatementTable>
  );
}

interface StatementTableProps {
  readonly label: string;
  readonly columns: readonly string[];
  readonly isEmpty: boolean;
  readonly children: readonly JSX.Element[];
}

export function StatementTable({ label, columns, isEmpty, children }: StatementTableProps): JSX.Element {
  return (
    <div class="statement-list" tabIndex={0} role="region" aria-label={label}>
      <table>
        <thead>
          <tr>
            {columns.map(column => (
              <th key={column} scope="col">
                {column}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
      {isEmpty && <p class="empty">No statement yet.</p>}
    </div>
  );
}

function StatementRow({ statement }: { readonly statement: StatementListItem }): JSX.Element {
  return (
    <tr class={`statement-${statement.kind}`}>
      <td>{statement.member}</td>
      <td>
        <code title={statement.text}>{statement.text}</code>
      </td>
      <td>{statement.reason}</td>
      <td>{formatDuration(statement.waitMs)}</td>
      <td>{formatDuration(statement.runMs)}</td>
    </tr>
  );
}
