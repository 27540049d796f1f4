// Renders the part of `understudy status` that says who waits for a server connection, and who holds them.

import { pluralize } from '@understudy/core/cluster';
import type { RouterTraffic, TenantUsage } from '@understudy/core/routing';
import { withoutControls } from './reads-view.ts';
import { wrapText } from './table.ts';

const MAX_TENANTS_SHOWN = 3;

/** Returns a paragraph for each member for which clients are waiting. */
export function renderWaitingTenants(tenants: readonly TenantUsage[], columns: number): readonly string[] {
  const members = new Set(tenants.filter(({ waiting }) => waiting > 0).map(({ member }) => member));
  return [...members].flatMap(member => {
    const list = (count: 'busy' | 'waiting'): string =>
      tenants
        .filter(each => each.member === member && each[count] > 0)
        .sort((a, b) => b[count] - a[count])
        .slice(0, MAX_TENANTS_SHOWN)
        .map(each => withoutControls(`${each.user} in ${each.database} (${each[count]})`))
        .join(', ');
    const holders =
      list('busy') && ` Holding the most: ${list('busy')}. \`understudy activity list\` shows those clients.`;
    return [...wrapText(`Waiting for a connection to ${member}: ${list('waiting')}.${holders}`, columns), ''];
  });
}

/** Returns a paragraph if clients keep connections to the primary between their transactions. */
export function renderPins(sessions: RouterTraffic['sessions'] | undefined, columns: number): readonly string[] {
  if (sessions?.pinnedBy === undefined) return [];
  const reasons = Object.entries(sessions.pinnedBy)
    .sort(([, a], [, b]) => b - a)
    .map(([reason, count]) => `${reason} (${count})`);
  const text = `Pinned to a connection to the primary: ${pluralize(sessions.pinned, 'client')}, by ${reasons.join(', ')}. \`understudy activity list --pinned\` shows them.`;
  return [...wrapText(text, columns), ''];
}
