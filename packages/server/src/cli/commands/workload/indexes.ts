// `understudy activity indexes`: prints the scans and sizes of indexes, added up over all members.

import type { IndexUsage } from '@understudy/core/activity';
import { EXIT_CODES, type ExitCode, formatBytes } from '@understudy/core/cluster';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { formatTable, type TableColumn } from '../../output/table.ts';

/** A client chooses the names, which must not control the operator's terminal. */
const column = (
  title: string,
  align: 'left' | 'right',
  cell: (row: IndexUsage) => string,
): TableColumn<IndexUsage> => ({
  title,
  align,
  cell: row => cell(row).replace(/\p{Cc}/gu, ' '),
  dropPriority: 0,
});

const COLUMNS = [
  column('DATABASE', 'left', row => row.database),
  column('INDEX', 'left', row => `${row.schema}.${row.index}`),
  column('TABLE', 'left', row => row.table),
  column('SCANS', 'right', row => String(row.scans)),
  column('SCANS BY MEMBER', 'left', row =>
    Object.entries(row.scansByMember)
      .map(entry => entry.join(':'))
      .join(' '),
  ),
  column('TOTAL SIZE', 'right', row => formatBytes(row.totalBytes)),
  column('COUNTED SINCE', 'left', row => row.countedSince.replace(/\.\d+/, '')),
  column('USAGE', 'left', row => (row.enforcesConstraint ? `${row.usage}, enforces a constraint` : row.usage)),
];

export async function run(
  context: CommandContext,
  options: CommonCliOptions & { readonly database?: string },
): Promise<ExitCode> {
  const { terminal } = context;
  const client = await connectToApi(context, options, 'activity indexes');
  const result = await client.indexStatistics(options.database);
  if (options.json) terminal.out(`${JSON.stringify(result)}\n`);
  else if (result.indexes.length === 0) terminal.out('There are no indexes.\n');
  else terminal.out(`${formatTable(result.indexes, COLUMNS, Number.POSITIVE_INFINITY).join('\n')}\n`);
  if (result.missingMembers.length === 0) return EXIT_CODES.ok;
  if (!options.json)
    terminal.err(
      `The sums lack the statistics of ${result.missingMembers.join(', ')}, so no index is called unused.\n`,
    );
  return EXIT_CODES.degraded;
}
