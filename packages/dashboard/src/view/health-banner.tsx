// The banner at the top of the page that summarizes the cluster's health.

import type { JSX } from 'preact';
import type { ArchiveStatus } from '../../../server/src/api/types.ts';
import { summarizeArchive } from '../model/archive.ts';
import { formatZonedTime } from '../model/format.ts';
import { buildHealthNotices, type HealthNotice } from '../model/notices.ts';
import { summarizeProtection } from '../model/protection.ts';
import { clusterStatus, connectionState, elections, resourceUsage } from '../state/store.ts';
import { Icon } from './icons.tsx';
import { MessageText } from './message-text.tsx';

/** Shows the most severe notice as a headline, styled by its severity, and the other notices below it. */
export function HealthBanner(): JSX.Element {
  const [headline, ...others] = buildHealthNotices(
    clusterStatus.value,
    connectionState.value,
    resourceUsage.value?.warnings,
  );
  return (
    <section class={`verdict tone-${headline.severity}`} aria-label="State of the cluster">
      <div class="headline" role={headline.severity === 'danger' ? 'alert' : 'status'}>
        <h2>
          <SeverityIcon severity={headline.severity} />
          {headline.title}
        </h2>
        <p>
          <MessageText text={headline.text} />
        </p>
      </div>
      {others.length > 0 && (
        <ul class="notices">
          {others.map(notice => (
            <li key={notice.title} class={`tone-${notice.severity}`}>
              <SeverityIcon severity={notice.severity} />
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

function SeverityIcon({ severity }: { readonly severity: HealthNotice['severity'] }): JSX.Element {
  return <Icon name={severity === 'good' ? 'check' : severity === 'note' ? 'info' : 'warning'} />;
}

/**
 * Shows the primary and how it got its role, how acknowledged commits are protected and, if there is an archive, the
 * period that can be restored.
 */
function KeyFigures(): JSX.Element {
  const cluster = clusterStatus.value;
  const change = cluster?.primarySince?.kind === 'setup' ? undefined : cluster?.primarySince;
  const lastElection = elections.value.find(election => election.outcome === 'complete');
  // An elected primary has its role a moment before it accepts writes.
  const primary = cluster?.verdict === 'no-primary' ? null : cluster?.primary;
  const currentElection = primary && lastElection?.to === primary ? lastElection : null;
  const protection = cluster && summarizeProtection(cluster);
  return (
    <dl class={cluster?.archive ? 'facts with-archive' : 'facts'}>
      <div>
        <dt>Primary</dt>
        <dd>{cluster ? (primary ?? 'none') : '–'}</dd>
        <dd class="aside" title={currentElection?.reason}>
          {currentElection ? `since ${formatZonedTime(currentElection.endedAtMs)}` : '\u00a0'}
        </dd>
      </div>
      <div>
        <dt>Last change</dt>
        <dd title={change?.cause ?? undefined}>
          {change ? `${change.from ?? '?'} → ${change.to}` : cluster?.primarySince ? 'none' : '–'}
        </dd>
        <dd class="aside">
          {currentElection && currentElection.totalMs !== null
            ? `${currentElection.cause} in ${currentElection.totalMs} ms`
            : '\u00a0'}
        </dd>
      </div>
      <div>
        <dt>Acknowledged writes</dt>
        <dd>{protection?.state ?? '–'}</dd>
        <dd class="aside">{protection?.note ?? '\u00a0'}</dd>
      </div>
      {cluster?.archive && <ArchiveSummary archive={cluster.archive} />}
    </dl>
  );
}

function ArchiveSummary({ archive }: { readonly archive: ArchiveStatus }): JSX.Element {
  const { recoveryWindow, note } = summarizeArchive(archive, Date.now());
  return (
    <div>
      <dt>Restorable</dt>
      <dd title="understudy restore --to TIME, understudy fork --at TIME">{recoveryWindow}</dd>
      <dd class="aside" title={archive.to}>
        {note}
      </dd>
    </div>
  );
}
