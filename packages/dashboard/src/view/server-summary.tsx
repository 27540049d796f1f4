// One row with the role and load of every server. It stands in for the topology diagram on a phone, and where the
// diagram does not fit beside the tour.

import type { JSX } from 'preact';
import { formatLagTime, formatRate } from '../model/format.ts';
import { isLagging } from '../model/lag.ts';
import { clusterStatus, latestChartSample } from '../state/store.ts';

export function ServerSummary(): JSX.Element {
  const members = clusterStatus.value?.members.toSorted((a, b) => a.id.localeCompare(b.id, 'en', { numeric: true }));
  const rates = latestChartSample.value?.rates ?? null;
  return (
    <ul class="server-summary" aria-label="Servers">
      {members?.map(member => {
        const isRunning = member.state === 'running' && member.role !== 'none';
        return (
          <li key={member.id} class={`server server-${isRunning ? member.role : 'down'}`}>
            <p>
              <b>{member.id}</b> {isRunning ? member.role : member.state}
            </p>
            <p>{formatRate(rates && (rates.reads[member.id] ?? 0))} reads/s</p>
            {member.role === 'primary' ? (
              <p>{formatRate(rates?.writes ?? null)} writes/s</p>
            ) : (
              <p class={isLagging(member) ? 'lagging' : undefined}>lag {formatLagTime(member.lagMs)}</p>
            )}
          </li>
        );
      })}
    </ul>
  );
}
