// `understudy activity statements`: prints pg_stat_statements, added up over all members.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import type { StatementQuery } from '../../../api/facade.ts';
import type { StatementStatistics } from '../../../api/types.ts';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { formatTable, type TableColumn } from '../../output/table.ts';

const ORDERS = { total: 'totalMs', calls: 'calls', mean: 'meanMs' } as const;
const MAX_QUERY_LENGTH = 100;

const column = (
  title: string,
  align: 'left' | 'right',
  cell: (row: StatementStatistics) => string,
): TableColumn<StatementStatistics> => ({
  title,
  align,
  cell,
  dropPriority: 0,
});

/** A client chooses these texts, which must not control the operator's terminal. */
const toPlainText = (text: string): string => text.replace(/[\s\p{Cc}]+/gu, ' ');

const COLUMNS = [
  column('TOTAL MS', 'right', row => row.totalMs.toFixed(0)),
  column('CALLS', 'right', row => String(row.calls)),
  column('MEAN MS', 'right', row => row.meanMs.toFixed(2)),
  column('CALLS BY MEMBER', 'left', row =>
    Object.entries(row.callsByMember)
      .map(entry => entry.join(':'))
      .join(' '),
  ),
  column('DATABASE', 'left', row => toPlainText(row.database)),
  column('ROLE', 'left', row => toPlainText(row.role)),
  column('STATEMENT', 'left', row => toPlainText(row.query).slice(0, MAX_QUERY_LENGTH)),
];

export async function run(
  context: CommandContext,
  options: CommonCliOptions & Omit<StatementQuery, 'order'> & { readonly order: keyof typeof ORDERS },
): Promise<ExitCode> {
  const { terminal } = context;
  const client = await connectToApi(context, options, 'activity statements');
  const { order, limit, role, database } = options;
  const result = await client.statementStatistics({ order: ORDERS[order], limit, role, database });
  if (options.json) terminal.out(`${JSON.stringify(result)}\n`);
  else terminal.out(`${formatTable(result.statements, COLUMNS, Number.POSITIVE_INFINITY).join('\n')}\n`);
  if (result.missingMembers.length === 0) return EXIT_CODES.ok;
  if (!options.json) terminal.err(`The sums lack the statistics of ${result.missingMembers.join(', ')}.\n`);
  return EXIT_CODES.degraded;
}
