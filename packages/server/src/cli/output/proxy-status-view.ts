// Renders `understudy status` for a proxy in front of external servers.

import { formatBytes, pluralize } from '@understudy/core/cluster';
import type { ExternalProxyStatus } from '../../api/external-proxy-status.ts';
import type { Colors } from '../context/terminal.ts';
import { renderReads } from './reads-view.ts';
import { formatTable, type TableColumn, wrapText } from './table.ts';

const COLUMNS: readonly TableColumn<ExternalProxyStatus['members'][number]>[] = [
  { title: 'SERVER', align: 'left', dropPriority: 0, cell: ({ id }) => id },
  { title: 'ROLE', align: 'left', dropPriority: 0, cell: ({ role }) => (role === 'none' ? 'not used' : role) },
  { title: 'TIMELINE', align: 'right', dropPriority: 2, cell: ({ timeline }) => String(timeline || '') },
  {
    title: 'LAG',
    align: 'right',
    dropPriority: 0,
    cell: ({ lagBytes }) => (lagBytes === null ? '' : formatBytes(lagBytes)),
  },
  { title: 'REACHED AT', align: 'left', dropPriority: 1, cell: ({ addresses }) => addresses.join(', ') },
];

export function renderProxyStatus(status: ExternalProxyStatus, columns: number, colors: Colors): string {
  const { verdict, listening, members, alarms, router, limit } = status;
  const color = { healthy: colors.green, degraded: colors.yellow, 'no-primary': colors.red }[verdict];
  const reads = renderReads(status.reads, columns, colors);
  const lines = [
    `${color(verdict)}: the proxy ${listening === null ? 'does not listen' : `listens on ${listening}`}, with ${pluralize(router.clients, 'client')}.`,
    '',
    ...formatTable(members, COLUMNS, columns),
    '',
    ...(reads.length > 0 ? reads : ['There were no reads in the last minute.', '']),
    ...[...alarms.map(({ message }) => message), limit?.message, status.settingsWarning].flatMap(message =>
      message ? wrapText(message, columns).map(line => colors.yellow(line)) : [],
    ),
  ];
  return `${lines.join('\n').trimEnd()}\n`;
}
