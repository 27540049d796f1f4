// The panel that shows the replicas' share of recent reads, and why the other reads ran on the primary.

import type { JSX } from 'preact';
import type { PrimaryReadReason } from '../../../server/src/api/types.ts';
import { formatCount, formatPercent, pluralize } from '../model/format.ts';
import { apiToken, askForToken, clusterStatus } from '../state/store.ts';
import { MessageText } from './message-text.tsx';

export function ReadsPanel(): JSX.Element {
  const reads = clusterStatus.value?.reads;
  const total = reads === undefined ? 0 : reads.onReplicas + reads.onPrimary;
  const others = reads?.inWriteTransactions
    ? `, not counting ${formatCount(reads.inWriteTransactions)} in write transactions`
    : '';
  return (
    <section class="panel read-routes" aria-labelledby="read-routes-title">
      <header class="panel-head">
        <h2 id="read-routes-title">Reads on replicas</h2>
        {apiToken.value === null && reads !== undefined && reads.reasons.length > 0 && (
          <button type="button" class="button" onClick={() => askForToken()}>
            Show statements
          </button>
        )}
      </header>
      {reads?.replicaShare == null ? (
        <p class="empty">No reads in the last minute{others}.</p>
      ) : (
        <>
          <p>
            <b>{formatPercent(reads.replicaShare)}</b> of {pluralize(total, 'read')} in the last minute{others}.
            {reads.statementShare !== undefined &&
              ` Replicas ran ${formatPercent(reads.statementShare)} of all statements.`}
          </p>
          <div class="gauge" aria-hidden="true">
            <i style={{ width: `${reads.replicaShare * 100}%` }} />
          </div>
          <ol>
            {reads.reasons.map(reason => (
              <ReasonItem key={reason.code} reason={reason} total={total} />
            ))}
          </ol>
        </>
      )}
    </section>
  );
}

function ReasonItem({ reason, total }: { readonly reason: PrimaryReadReason; readonly total: number }): JSX.Element {
  const { reads, description, advice, example } = reason;
  return (
    <li>
      <b>{reads * 100 < total ? '<1 %' : formatPercent(reads / total)}</b>
      <div>
        <p>
          On the primary: {description}
          {example?.detail && `: ${example.detail}`}
        </p>
        {example && (
          <code class="example" title={`${example.user} in ${example.database}`}>
            {example.statement}
          </code>
        )}
        <p class="reason">
          <MessageText text={advice} />
        </p>
      </div>
    </li>
  );
}
