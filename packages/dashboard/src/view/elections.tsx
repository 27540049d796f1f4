// The panel that lists recent changes of primary.

import type { JSX } from 'preact';
import { type Election, type ElectionPhase, type ElectionPhaseName, electionDurationMs } from '../model/elections.ts';
import { formatBytes, formatDuration, formatTimeOfDay } from '../model/format.ts';
import { elections } from '../state/store.ts';

/** The label and description of each phase. */
const PHASE_LABELS: Readonly<Record<ElectionPhaseName, readonly [label: string, meaning: string]>> = {
  detect: ['Detect', 'from the first sign of trouble until an election starts'],
  recruit: ['Recruit', 'members promise to take no more WAL from the old primary'],
  choose: ['Choose', 'the most advanced of them is elected'],
  promote: ['Promote', 'it opens a new timeline'],
  establish: ['Establish', 'enough replicas have flushed the promotion point'],
  switch: ['Switch', 'the router sends writes there'],
};

const MAX_SHOWN = 8;

/** Lists the changes of primary, with their phases drawn to scale. */
export function ElectionsPanel(): JSX.Element {
  const shown = elections.value.slice(0, MAX_SHOWN);
  const longestMs = Math.max(1, ...shown.map(electionDurationMs));
  return (
    <section class="panel elections" aria-labelledby="elections-title">
      <header class="panel-head">
        <h2 id="elections-title">Changes of the primary</h2>
      </header>
      {shown.length === 0 ? (
        <p class="empty">None is known. Choose “Make primary” on a replica to see one.</p>
      ) : (
        <ol tabIndex={0} aria-label="Changes of the primary, newest first">
          {shown.map((election, i) => (
            <ElectionEntry key={election.term} election={election} longestMs={longestMs} isNewest={i === 0} />
          ))}
        </ol>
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
  const totalMs = electionDurationMs(election);
  return (
    <li class={`election outcome-${election.outcome}`}>
      <div class="election-head">
        <h3>
          {electionTitle(election)} <span class="term">term {election.term}</span>
        </h3>
        <strong class="total">
          {election.cause === 'first'
            ? ''
            : election.outcome === 'complete'
              ? formatDuration(totalMs)
              : election.outcome.replace('-', ' ')}
        </strong>
        <time dateTime={new Date(election.startedAtMs).toISOString()}>
          {formatTimeOfDay(election.startedAtMs, 'milliseconds')}
        </time>
      </div>
      {election.cause !== 'first' && <Phases election={election} longestMs={longestMs} isNewest={isNewest} />}
      <p class="reason">{election.reason}</p>
      {isNewest && election.winnerReason && <p class="reason">{election.winnerReason}</p>}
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

function electionTitle({ cause, from, to }: Election): string {
  if (cause === 'first') return `${to} leads`;
  const name = cause === 'switchover' ? 'Switchover' : 'Failover';
  if (from !== null && from === to) return `${name}: ${to} stays`;
  return `${name}: ${from ?? '?'} → ${to ?? '…'}`;
}

/** Shows an election's phases twice: as a bar scaled to the slowest election, and as a list of durations. */
function Phases({ election, longestMs, isNewest }: ElectionEntryProps): JSX.Element {
  const { phases } = election;
  const width = `${Math.max(4, (electionDurationMs(election) / longestMs) * 100)}%`;
  return (
    <>
      <div class="bar" style={{ width }} aria-hidden="true">
        {phases.map(phase => (
          <i
            key={phase.name}
            class={`phase-${phase.name}`}
            style={{ flexGrow: String(Math.max(phase.ms, 0.001)) }}
            title={describePhase(phase)}
          />
        ))}
        {election.outcome === 'under-way' && <i class="phase-open" />}
      </div>
      <ul class={isNewest ? 'phases phases-full' : 'phases'}>
        {phases.map(phase => (
          <li key={phase.name} title={PHASE_LABELS[phase.name][1]}>
            <i class={`phase-${phase.name}`} />
            {phaseLabel(phase.name, election)} <b>{formatDuration(phase.ms)}</b>
          </li>
        ))}
      </ul>
    </>
  );
}

/**
 * Returns the label of a phase. A switchover has no failure to detect, so its first phase is labelled "Drain": sessions
 * are drained and the primary shuts down.
 */
function phaseLabel(name: ElectionPhaseName, { cause }: Election): string {
  return name === 'detect' && cause === 'switchover' ? 'Drain' : PHASE_LABELS[name][0];
}

function describePhase({ name, ms }: ElectionPhase): string {
  return `${PHASE_LABELS[name][0]} ${formatDuration(ms)}: ${PHASE_LABELS[name][1]}`;
}
