// `understudy config get`: prints one PostgreSQL setting on each member, or the settings that were made for the
// cluster.

import { didYouMean, EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import { formatSettingRows, listSettingNames, listSettingRows } from '../../output/settings-view.ts';

export async function run(
  context: CommandContext,
  options: CommonCliOptions & { readonly name?: string },
): Promise<ExitCode> {
  const { terminal } = context;
  const settings = await (await connectToApi(context, options, 'config get')).settings();
  const name = options.name?.toLowerCase();
  if (name === undefined) {
    const lines = Object.entries(settings.cluster).map(([each, value]) => `${each} = ${value}\n`);
    terminal.out(options.json ? `${JSON.stringify(settings.cluster)}\n` : lines.sort().join(''));
    if (lines.length === 0 && !options.json) terminal.err('No settings were made with `config set` or ALTER SYSTEM.\n');
    return EXIT_CODES.ok;
  }
  const names = listSettingNames(settings);
  if (!names.includes(name) && settings.members.some(member => member.settings !== null))
    throw new UnderstudyError('bad-usage', {
      why: `No member has the setting ${name}.${didYouMean(name, names)}`,
      help: 'understudy config get --help',
    });
  const rows = listSettingRows(settings, [name]);
  terminal.out(options.json ? `${JSON.stringify(rows)}\n` : formatSettingRows(rows));
  return EXIT_CODES.ok;
}
