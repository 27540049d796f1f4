// `understudy config get`: prints one setting wherever it is used, or the settings that were made for the cluster.

import {
  didYouMean,
  EXIT_CODES,
  type ExitCode,
  findSettingKey,
  SETTING_KEYS,
  UnderstudyError,
} from '@understudy/core/cluster';
import { connectToClusterOrProxy } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';
import {
  formatSettingRows,
  listOwnSettingRows,
  listSettingNames,
  listSettingRows,
} from '../../output/settings-view.ts';

export async function run(
  context: CommandContext,
  options: CommonCliOptions & { readonly name?: string },
): Promise<ExitCode> {
  const { terminal } = context;
  const settings = await (await connectToClusterOrProxy(context, options, 'config get')).settings();
  const name = options.name?.toLowerCase();
  if (name === undefined) {
    const lines = Object.entries(settings.cluster).map(([each, value]) => `${each} = ${value}\n`);
    terminal.out(options.json ? `${JSON.stringify(settings.cluster)}\n` : lines.sort().join(''));
    if (lines.length === 0 && !options.json) terminal.err('No settings were made with `config set` or ALTER SYSTEM.\n');
    return EXIT_CODES.ok;
  }
  const names = listSettingNames(settings);
  const key = findSettingKey(name);
  const isAnyListKnown = settings.members.length === 0 || settings.members.some(member => member.settings !== null);
  if (key === undefined && !names.includes(name) && isAnyListKnown)
    throw new UnderstudyError('bad-usage', {
      why: `No member has the setting ${name}.${didYouMean(name, [...names, ...SETTING_KEYS])}`,
      help: 'understudy config get --help',
    });
  // Both Understudy and PostgreSQL have a `port`.
  const rows = [
    ...(key === undefined ? [] : listOwnSettingRows(settings, key)),
    ...(key === undefined || names.includes(name) ? listSettingRows(settings, [name]) : []),
  ];
  if (rows.length === 0) terminal.err(`No process that uses ${key} is running.\n`);
  terminal.out(options.json ? `${JSON.stringify(rows)}\n` : formatSettingRows(rows));
  return EXIT_CODES.ok;
}
