// `understudy reconnect`: replaces the pooled backends of all proxies.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { connectToClusterOrProxy } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';

const TIMEOUT_MS = 60_000;

interface Options extends CommonCliOptions {
  readonly database?: string;
}

export async function run(context: CommandContext, options: Options): Promise<ExitCode> {
  const client = await connectToClusterOrProxy(context, options, 'reconnect');
  const result = await client.performOperation('POST', '/reconnect', { database: options.database }, TIMEOUT_MS);
  context.terminal.out(`${options.json ? JSON.stringify(result) : result.message}\n`);
  return EXIT_CODES.ok;
}
