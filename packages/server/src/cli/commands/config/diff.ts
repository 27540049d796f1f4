// `understudy config diff`: prints the PostgreSQL settings that differ between the members or await a restart.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { formatSettingRows, listDifferingSettings, listSettingRows } from '../../output/settings-view.ts';

/** Exits as degraded if a member could not be compared, or differs in a setting that changes the results of queries. */
export async function run(context: CommandContext, options: CommonCliOptions): Promise<ExitCode> {
  const { terminal } = context;
  const settings = await (await connectToApi(context, options, 'config diff')).settings();
  const rows = listSettingRows(settings, listDifferingSettings(settings));
  const silent = settings.members.filter(member => member.settings === null).map(({ id }) => id);
  if (options.json) terminal.out(`${JSON.stringify({ differences: rows, notCompared: silent })}\n`);
  else if (rows.length > 0) terminal.out(formatSettingRows(rows));
  else terminal.err('No setting differs between the running members, and none awaits a restart.\n');
  if (silent.length > 0 && !options.json) terminal.err(`Not compared, because not responding: ${silent.join(', ')}.\n`);
  return silent.length > 0 || rows.some(row => row.affectsResults) ? EXIT_CODES.degraded : EXIT_CODES.ok;
}
