// The panel that lists recent changes of primary.

import type { FailoverPhaseName } from '@understudy/core/cluster';
import type { JSX } from 'preact';
import { type Election, electionDurationMs, formatElectionTitle } from '../model/elections.ts';
import { formatBytes, formatEntryTime, formatZonedTime, pluralize } from '../model/format.ts';
import { elections, termHistory } from '../state/store.ts';

const PHASE_DESCRIPTIONS: Readonly<Record<FailoverPhaseName, string>> = {
  detection: 'From the first sign of the failure until the election starts',
  shutdown: 'Open transactions end, and the old primary shuts down',
  election: 'The replicas stop streaming, and the one with the most WAL is chosen',
  promotion: 'The chosen replica finishes recovery and starts a new timeline',
  'catch-up': 'The synchronous standbys catch up with the new primary; then writes resume',
};

/** Lists the changes of primary, with their phases drawn to scale. */
export function ElectionsPanel(): JSX.Element {
  const shown = elections.value;
  const longestMs = Math.max(1, ...shown.map(electionDurationMs));
  const entries = shown.map((election, i) => (
    <ElectionEntry key={election.term} election={election} longestMs={longestMs} isNewest={i === 0} />
  ));
  return (
    <section class="panel elections" aria-labelledby="elections-title">
      <header class="panel-head">
        <h2 id="elections-title">Changes of the primary</h2>
      </header>
      {shown.length === 0 ? (
        <p class="empty">
          {termHistory.value === null ? 'Loading…' : 'None yet. Choose “Make primary” on a replica to see one.'}
        </p>
      ) : (
        <>
          <ol aria-label="The last change of the primary">{entries[0]}</ol>
          {entries.length > 1 && (
            <details class="earlier">
              <summary>{pluralize(entries.length - 1, 'earlier change')}</summary>
              <ol aria-label="Earlier changes of the primary, newest first">{entries.slice(1)}</ol>
            </details>
          )}
        </>
      )}
    </section>
  );
}

interface ElectionEntryProps {
  readonly election: Election;
  readonly longestMs: number;
  readonly isNewest: boolean;
}

function ElectionEntry({ election, longestMs, isNewest }: ElectionEntryProps): JSX.Element {
  return (
    <li class={`election outcome-${election.outcome}`}>
      <div class="election-head">
        <h3 title={`Term ${election.term}`}>{formatElectionTitle(election)}</h3>
        <strong class="total">
          {election.totalMs !== null && `${election.totalMs} ms`}
          {election.outcome !== 'complete' && election.outcome.replace('-', ' ')}
        </strong>
        <time dateTime={new Date(election.startedAtMs).toISOString()} title={formatZonedTime(election.startedAtMs)}>
          {formatEntryTime(election.startedAtMs, Date.now())}
        </time>
      </div>
      {election.phases.length > 0 && <Phases election={election} longestMs={longestMs} />}
      <p class="reason">{election.reason}</p>
      {isNewest && election.winnerReason && (
        <details class="reason">
          <summary>Why this server</summary>
          {election.winnerReason}
        </details>
      )}
      {election.interruptedWork.map((sentence, i) => (
        <p key={`${i} ${sentence}`} class="reason">
          {sentence}
        </p>
      ))}
      {election.lostBytes > 0 && (
        <p class="reason loss">{formatBytes(election.lostBytes)} of the old primary's WAL did not reach the new one.</p>
      )}
    </li>
  );
}

/** Shows an election's phases twice: as a bar scaled to the slowest election, and as a list of durations. */
function Phases({ election, longestMs }: Omit<ElectionEntryProps, 'isNewest'>): JSX.Element {
  const { phases } = election;
  return (
    <>
      <div class="bar" aria-hidden="true">
        {phases.map(({ name, ms }) => (
          <i
            key={name}
            class={`phase-${name}`}
            style={{ width: `${(ms / longestMs) * 100}%` }}
            title={`${name} ${ms} ms`}
          />
        ))}
        {election.outcome === 'under-way' && <i class="phase-open" />}
      </div>
      <ul class="phases">
        {phases.map(({ name, ms }) => (
          <li key={name} title={PHASE_DESCRIPTIONS[name]}>
            <i class={`phase-${name}`} />
            {name} <b>{ms} ms</b>
          </li>
        ))}
      </ul>
    </>
  );
}
