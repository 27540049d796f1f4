// `understudy config set` and `unset`: change a setting of PostgreSQL or Understudy for the whole cluster.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';

const TIMEOUT_MS = 30_000;

export interface ConfigChangeOptions extends CommonCliOptions {
  readonly name: string;
  /** Absent for `unset`. */
  readonly value?: string;
  readonly dryRun?: boolean;
}

export async function run(context: CommandContext, options: ConfigChangeOptions): Promise<ExitCode> {
  const { name, value = null, dryRun, json } = options;
  const client = await connectToApi(context, options, 'config');
  const result = await client.performOperation('POST', '/settings', { changes: { [name]: value }, dryRun }, TIMEOUT_MS);
  context.terminal.out(`${json ? JSON.stringify(result) : result.message}\n`);
  return EXIT_CODES.ok;
}
