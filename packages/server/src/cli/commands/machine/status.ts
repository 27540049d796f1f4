// `understudy machine status`: prints the state of the etcd nodes.

import { EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { type EtcdNodeStatus, fetchEtcdNodeStatus } from '@understudy/store/etcd';
import type { CommandContext } from '../../context/command-context.ts';
import { formatTable, type TableColumn } from '../../output/table.ts';
import { loadMachineConfig, type MachineCommandOptions } from './steps.ts';

const COLUMNS: readonly TableColumn<EtcdNodeStatus>[] = [
  { title: 'NODE', align: 'left', dropPriority: 0, cell: ({ name }) => name },
  { title: 'ADDRESS', align: 'left', dropPriority: 1, cell: ({ url }) => url },
  { title: 'ROLE', align: 'left', dropPriority: 0, cell: ({ role }) => (role === 'none' ? '-' : role) },
  { title: 'VERSION', align: 'left', dropPriority: 2, cell: ({ version }) => version ?? '-' },
  {
    title: 'DATABASE',
    align: 'right',
    dropPriority: 0,
    cell: ({ databaseBytes }) => (databaseBytes === null ? '-' : formatBytes(databaseBytes)),
  },
  {
    title: 'ERRORS',
    align: 'left',
    dropPriority: 0,
    cell: ({ trouble, alarms }) => [...alarms, ...(trouble === null ? [] : [trouble])].join('; ') || '-',
  },
];

/** Exits with 3 if a node has a problem or an alarm, and with 4 if etcd has no leader. */
export async function run(context: CommandContext, options: MachineCommandOptions): Promise<ExitCode> {
  const { etcdEndpoints, credentials } = await loadMachineConfig(context, options);
  const nodes = await fetchEtcdNodeStatus(etcdEndpoints, credentials);
  const { terminal } = context;
  terminal.out(
    options.json
      ? `${JSON.stringify(nodes, null, 2)}\n`
      : `${formatTable(nodes, COLUMNS, terminal.columns()).join('\n')}\n`,
  );
  if (!nodes.some(({ role }) => role === 'leader')) return EXIT_CODES.noPrimary;
  return nodes.some(({ trouble, alarms }) => trouble !== null || alarms.length > 0)
    ? EXIT_CODES.degraded
    : EXIT_CODES.ok;
}
