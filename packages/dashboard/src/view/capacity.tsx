// The panel that shows resource usage: disk space, connections, transaction IDs and so on.

import type { JSX } from 'preact';
import { summarizeResources } from '../model/capacity.ts';
import { resourceUsage } from '../state/store.ts';

/** Above this usage, a gauge has the warning colour. */
const WARNING_THRESHOLD = 0.9;

/** Lists the resources that can run out, with their current usage. */
export function CapacityPanel(): JSX.Element {
  const resources = resourceUsage.value === null ? [] : summarizeResources(resourceUsage.value, Date.now());
  return (
    <section class="panel room" aria-labelledby="room-title">
      <header class="panel-head">
        <h2 id="room-title">Resource usage</h2>
      </header>
      <dl class="supplies">
        {resources.map(({ name, text, usedFraction }) => (
          <div key={name} class={usedFraction !== null && usedFraction > WARNING_THRESHOLD ? 'tight' : undefined}>
            <dt>{name}</dt>
            <dd>{text}</dd>
            {usedFraction !== null && (
              <dd class="gauge" aria-hidden="true">
                <i style={{ width: `${Math.min(100, usedFraction * 100)}%` }} />
              </dd>
            )}
          </div>
        ))}
      </dl>
    </section>
  );
}
