// The banner at the top of the page that summarizes the cluster's health.

import type { ArchiveStatus } from '../../../server/src/api/types.ts';
import type { JSX } from 'preact';
import { archiveFact } from '../model/archive.ts';
import { formatClock, formatDuration, formatList } from '../model/format.ts';
import { type Notice, noticesOf } from '../model/notices.ts';
import { totalMsOf } from '../model/elections.ts';
import { contact, elections, load, status } from '../state/store.ts';
import { Explain } from './explained.tsx';
import { Icon } from './icons.tsx';
import { Prose } from './prose.tsx';

/** Shows the most severe notice as a headline, styled by its severity, and the other notices below it. */
export function Verdict(): JSX.Element {
  const [headline, ...others] = noticesOf(status.value, contact.value, load.value?.warnings);
  return (
    <section class={`verdict tone-${headline.tone}`} aria-label="State of the cluster">
      <div class="headline" role={headline.tone === 'danger' ? 'alert' : 'status'}>
        <h2>
          <ToneIcon tone={headline.tone} />
          {headline.title}
        </h2>
        <p>
          <Prose text={headline.text} />
        </p>
      </div>
      {others.length > 0 && (
        <ul class="notices">
          {others.map(notice => (
            <li key={notice.title} class={`tone-${notice.tone}`}>
              <ToneIcon tone={notice.tone} />
              <span>
                <strong>{notice.title.replace(/[.]$/, '')}.</strong> <Prose text={notice.text} />
              </span>
            </li>
          ))}
        </ul>
      )}
      <Facts />
    </section>
  );
}

function ToneIcon({ tone }: { readonly tone: Notice['tone'] }): JSX.Element {
  return <Icon name={tone === 'good' ? 'check' : tone === 'note' ? 'info' : 'warning'} />;
}

/** Shows the primary, when and why it was elected, and how acknowledged commits are protected. */
function Facts(): JSX.Element {
  const known = status.value;
  const last = elections.value.find(election => election.outcome === 'complete');
  const leads = known?.primary && last?.to === known.primary ? last : null;
  return (
    <dl class={known?.archive ? 'facts with-archive' : 'facts'}>
      <div>
        <dt>Primary</dt>
        <dd>{known ? (known.primary ?? 'none') : '–'}</dd>
        <dd class="aside" title={leads?.reason}>
          {leads ? `since ${formatClock(leads.endedAtMs)}` : '\u00a0'}
        </dd>
      </div>
      <div>
        <dt>
          <Explain word="term">Term</Explain>
        </dt>
        <dd>{known?.term ?? '–'}</dd>
        <dd class="aside">{leads && leads.cause !== 'first' ? `${leads.cause} in ${formatDuration(totalMsOf(leads))}` : '\u00a0'}</dd>
      </div>
      <div>
        <dt>Acknowledged writes</dt>
        <dd>{known ? (known.durability.protected ? 'protected' : 'not protected') : '–'}</dd>
        <dd class="aside">{known ? durabilityInWords(known.durability) : '\u00a0'}</dd>
      </div>
      {known?.archive && <ArchiveFact archive={known.archive} />}
    </dl>
  );
}

function ArchiveFact({ archive }: { readonly archive: ArchiveStatus }): JSX.Element {
  const { fact, aside } = archiveFact(archive, Date.now());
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

function durabilityInWords({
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
