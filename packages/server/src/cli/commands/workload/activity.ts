// `understudy activity`: lists what runs on all members, and cancels or terminates it.

import {
  describeActivityGaps,
  describeBlocked,
  EXIT_CODES,
  type ExitCode,
  formatMeasuredDuration,
} from '@understudy/core/cluster';
import type { ActivityAction, SessionActivity } from '../../../api/types.ts';
import { connectToClusterOrProxy } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { formatTable, type TableColumn } from '../../output/table.ts';

const TIMEOUT_MS = 10_000;
const MAX_CELL_LENGTH = 100;

const column = (title: string, text: (row: SessionActivity) => string): TableColumn<SessionActivity> => ({
  title,
  align: 'left',
  // Clients choose these texts, which must not control the operator's terminal.
  cell: row =>
    text(row)
      .replace(/\p{Cc}/gu, ' ')
      .slice(0, MAX_CELL_LENGTH) || '-',
  dropPriority: 0,
});

const COLUMNS = [
  column('ID', row => row.id),
  column('CLIENT', row => row.clientAddress),
  column('APPLICATION', row => row.application),
  column('ROLE', row => row.role),
  column('DATABASE', row => row.database),
  column('AGE', row => formatMeasuredDuration(row.ageMs)),
  column('STATE', row => (row.waitEvent === null ? row.state : `waiting (${row.waitEvent})`)),
  column('BLOCKS', row => describeBlocked(row.blocks, row.blocksReplay)),
  column('STATEMENT', row => row.statement),
];

export async function run(
  context: CommandContext,
  options: CommonCliOptions & {
    readonly action?: ActivityAction;
    readonly id?: string;
    readonly role?: string;
    readonly database?: string;
  },
): Promise<ExitCode> {
  const { terminal } = context;
  const { action, id, role, database, json } = options;
  const client = await connectToClusterOrProxy(context, options, 'activity');
  if (action !== undefined) {
    const result = await client.performOperation('POST', '/activity', { action, id, role, database }, TIMEOUT_MS);
    terminal.out(`${json ? JSON.stringify(result) : result.message}\n`);
    return EXIT_CODES.ok;
  }
  const activity = await client.activity();
  const lines = json ? [JSON.stringify(activity)] : formatTable(activity.sessions, COLUMNS, Number.POSITIVE_INFINITY);
  terminal.out(`${lines.join('\n')}\n`);
  const gaps = describeActivityGaps(activity.missingMembers, activity.hasAllClients);
  if (gaps !== '' && !json) terminal.err(`${gaps}\n`);
  return gaps === '' ? EXIT_CODES.ok : EXIT_CODES.degraded;
}
