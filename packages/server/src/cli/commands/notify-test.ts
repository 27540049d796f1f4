// `understudy notify test`: has the cluster send a test message to its webhook.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

const TIMEOUT_MS = 30_000;

export async function run(context: CommandContext, options: CommonCliOptions): Promise<ExitCode> {
  const client = await connectToApi(context, options, 'notify test');
  const result = await client.performOperation('POST', '/notify/test', {}, TIMEOUT_MS);
  context.terminal.out(`${options.json ? JSON.stringify(result) : result.message}\n`);
  return EXIT_CODES.ok;
}
