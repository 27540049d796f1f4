// `understudy config example`: prints a commented configuration file.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { formatExampleConfig } from '../../../settings/example.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';

export async function run(
  context: CommandContext,
  options: CommonCliOptions & { readonly kind: 'up' | 'member' | 'proxy' },
): Promise<ExitCode> {
  context.terminal.out(formatExampleConfig(options.kind));
  return EXIT_CODES.ok;
}
