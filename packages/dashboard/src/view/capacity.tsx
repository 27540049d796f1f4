// The panel that shows resource usage: disk space, connections, transaction IDs and so on.

import type { JSX } from 'preact';
import { summarizeResources } from '../model/capacity.ts';
import { resourceLoad } from '../state/store.ts';

/** Above this usage, a gauge has the warning colour. */
const WARNING_THRESHOLD = 0.9;

/** Lists the resources that can run out, with their current usage. */
export function CapacityPanel(): JSX.Element {
  const resources = resourceLoad.value === null ? [] : summarizeResources(resourceLoad.value, Date.now());
  return (
    <section class="panel room" aria-labelledby="room-title">
      <header class="panel-head">
        <h2 id="room-title">Room left</h2>
      </header>
      <dl class="supplies">
        {resources.map(({ name, text, used }) => (
          <div key={name} class={used !== null && used > WARNING_THRESHOLD ? 'tight' : undefined}>
            <dt>{name}</dt>
            <dd>{text}</dd>
            {used !== null && (
              <dd class="gauge" aria-hidden="true">
                <i style={{ width: `${Math.min(100, Math.max(1, used * 100))}%` }} />
              </dd>
            )}
          </div>
        ))}
      </dl>
    </section>
  );
}
