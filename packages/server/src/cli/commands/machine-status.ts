// `understudy machine status`: prints the state of the etcd nodes.

import { EXIT, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { nodesStatus, type NodeStatus } from '../../store/etcd/nodes.ts';
import type { CommandContext } from '../context.ts';
import { machineOf, type MachineOptions } from '../machine-steps.ts';
import { type Column, tableLines } from '../table.ts';

const COLUMNS: readonly Column<NodeStatus>[] = [
  { title: 'NODE', align: 'left', rank: 0, cell: ({ name }) => name },
  { title: 'ADDRESS', align: 'left', rank: 1, cell: ({ url }) => url },
  { title: 'ROLE', align: 'left', rank: 0, cell: ({ role }) => (role === 'none' ? '-' : role) },
  { title: 'VERSION', align: 'left', rank: 2, cell: ({ version }) => version ?? '-' },
  { title: 'DATABASE', align: 'right', rank: 0, cell: ({ databaseBytes }) => (databaseBytes === null ? '-' : formatBytes(databaseBytes)) },
  {
    title: 'TROUBLE',
    align: 'left',
    rank: 0,
    cell: ({ trouble, alarms }) => [...alarms, ...(trouble === null ? [] : [trouble])].join('; ') || '-',
  },
];

/** Exits with 3 if a node has a problem or an alarm, and with 4 if etcd has no leader. */
export async function run(context: CommandContext, options: MachineOptions): Promise<ExitCode> {
  const { endpoints, tls } = machineOf(context, options);
  const nodes = await nodesStatus(endpoints, tls);
  const { terminal } = context;
  terminal.out(options.json ? `${JSON.stringify(nodes, null, 2)}\n` : `${tableLines(nodes, COLUMNS, terminal.columns()).join('\n')}\n`);
  if (!nodes.some(({ role }) => role === 'leader')) return EXIT.noPrimary;
  return nodes.some(({ trouble, alarms }) => trouble !== null || alarms.length > 0) ? EXIT.degraded : EXIT.ok;
}
