// The banner at the top of the page that summarizes the cluster's health.

import type { JSX } from 'preact';
import type { ArchiveStatus } from '../../../server/src/api/types.ts';
import { summarizeArchive } from '../model/archive.ts';
import { electionDurationMs } from '../model/elections.ts';
import { formatClock, formatDuration, formatList } from '../model/format.ts';
import { buildNotices, type HealthNotice } from '../model/notices.ts';
import { connectionState, elections, resourceLoad, status } from '../state/store.ts';
import { GlossaryTerm } from './explained.tsx';
import { Icon } from './icons.tsx';
import { MessageText } from './prose.tsx';

/** Shows the most severe notice as a headline, styled by its severity, and the other notices below it. */
export function HealthBanner(): JSX.Element {
  const [headline, ...others] = buildNotices(status.value, connectionState.value, resourceLoad.value?.warnings);
  return (
    <section class={`verdict tone-${headline.tone}`} aria-label="State of the cluster">
      <div class="headline" role={headline.tone === 'danger' ? 'alert' : 'status'}>
        <h2>
          <ToneIcon tone={headline.tone} />
          {headline.title}
        </h2>
        <p>
          <MessageText text={headline.text} />
        </p>
      </div>
      {others.length > 0 && (
        <ul class="notices">
          {others.map(notice => (
            <li key={notice.title} class={`tone-${notice.tone}`}>
              <ToneIcon tone={notice.tone} />
              <span>
                <strong>{notice.title.replace(/[.]$/, '')}.</strong> <MessageText text={notice.text} />
              </span>
            </li>
          ))}
        </ul>
      )}
      <KeyFigures />
    </section>
  );
}

function ToneIcon({ tone }: { readonly tone: HealthNotice['tone'] }): JSX.Element {
  return <Icon name={tone === 'good' ? 'check' : tone === 'note' ? 'info' : 'warning'} />;
}

/** Shows the primary, when and why it was elected, and how acknowledged commits are protected. */
function KeyFigures(): JSX.Element {
  const cluster = status.value;
  const last = elections.value.find(election => election.outcome === 'complete');
  const currentElection = cluster?.primary && last?.to === cluster.primary ? last : null;
  return (
    <dl class={cluster?.archive ? 'facts with-archive' : 'facts'}>
      <div>
        <dt>Primary</dt>
        <dd>{cluster ? (cluster.primary ?? 'none') : '–'}</dd>
        <dd class="aside" title={currentElection?.reason}>
          {currentElection ? `since ${formatClock(currentElection.endedAtMs)}` : '\u00a0'}
        </dd>
      </div>
      <div>
        <dt>
          <GlossaryTerm word="term">Term</GlossaryTerm>
        </dt>
        <dd>{cluster?.term ?? '–'}</dd>
        <dd class="aside">
          {currentElection && currentElection.cause !== 'first'
            ? `${currentElection.cause} in ${formatDuration(electionDurationMs(currentElection))}`
            : '\u00a0'}
        </dd>
      </div>
      <div>
        <dt>Acknowledged writes</dt>
        <dd>{cluster ? (cluster.durability.protected ? 'protected' : 'not protected') : '–'}</dd>
        <dd class="aside">{cluster ? describeDurability(cluster.durability) : '\u00a0'}</dd>
      </div>
      {cluster?.archive && <ArchiveSummary archive={cluster.archive} />}
    </dl>
  );
}

function ArchiveSummary({ archive }: { readonly archive: ArchiveStatus }): JSX.Element {
  const { fact, aside } = summarizeArchive(archive, Date.now());
  return (
    <div>
      <dt>Restorable</dt>
      <dd title="understudy restore --to TIME, understudy fork --at TIME">{fact}</dd>
      <dd class="aside" title={archive.to}>
        {aside}
      </dd>
    </div>
  );
}

/** Describes which standbys a commit waits for: `acks` of the members in `cohort` (the synchronous standbys). */
function describeDurability({
  mode,
  acks,
  cohort,
}: {
  readonly mode: string;
  readonly acks: number;
  readonly cohort: readonly string[];
}): string {
  if (mode === 'async') return 'commits wait for no replica (async)';
  return acks === 0
    ? 'no replica has to acknowledge'
    : `waits for ${acks === cohort.length ? formatList(cohort) : `${acks} of ${cohort.join(', ')}`}`;
}
