// `understudy cluster history`: shows one line for each time that a member became the primary.

import { classifyTrigger, EXIT_CODES, type ExitCode, type TermRecord } from '@understudy/core/cluster';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { formatZonedTime } from '../../output/status-view.ts';
import { formatTable, type TableColumn } from '../../output/table.ts';

const formatTime = ({ establishedAtMs: atMs }: TermRecord): string =>
  atMs === null ? 'not completed' : formatZonedTime(atMs, new Date(atMs).getTimezoneOffset());

const COLUMNS: readonly TableColumn<TermRecord>[] = [
  { title: 'TIMELINE', align: 'right', dropPriority: 0, cell: ({ timeline }) => String(timeline) },
  { title: 'TIME', align: 'left', dropPriority: 0, cell: formatTime },
  { title: 'PRIMARY', align: 'left', dropPriority: 0, cell: ({ primary }) => primary },
  { title: 'CHANGE', align: 'left', dropPriority: 0, cell: ({ trigger }) => classifyTrigger(trigger) },
  { title: 'CAUSE', align: 'left', dropPriority: 0, cell: ({ cause }) => cause ?? '-' },
];

export async function run(context: CommandContext, options: CommonCliOptions): Promise<ExitCode> {
  const { terminal } = context;
  const history = await (await connectToApi(context, options, 'cluster history')).history();
  const lines = options.json
    ? [JSON.stringify(history, null, 2)]
    : formatTable(history.terms, COLUMNS, Number.POSITIVE_INFINITY);
  terminal.out(`${lines.join('\n')}\n`);
  return EXIT_CODES.ok;
}
