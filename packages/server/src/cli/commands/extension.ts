// `understudy extension add`: makes an extension available on all members, and creates it.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { parseConnectionUrl } from '../client/run-program.ts';
import { connectToApi } from '../client/target.ts';
import { reportWhileWaiting } from '../client/wait-report.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

const TIMEOUT_MS = 3_600_000;

export interface AddExtensionOptions extends CommonCliOptions {
  readonly name: string;
  readonly database?: string;
  readonly dryRun?: boolean;
}

export async function run(context: CommandContext, options: AddExtensionOptions): Promise<ExitCode> {
  const { name, dryRun, json } = options;
  const client = await connectToApi(context, options, 'extension add');
  const database = options.database ?? parseConnectionUrl(await client.connectionUrl('router')).database;
  if (!json && !dryRun)
    context.terminal.err(`Adding ${name}. If it must be preloaded, the servers restart in turn, with a switchover…\n`);
  const outcome = client.performOperation('POST', '/extensions', { name, database, dryRun }, TIMEOUT_MS);
  const result = await (json ? outcome : reportWhileWaiting(context.terminal, client, outcome));
  context.terminal.out(`${json ? JSON.stringify(result) : result.message}\n`);
  return EXIT_CODES.ok;
}
