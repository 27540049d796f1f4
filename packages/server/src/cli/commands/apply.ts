// `understudy apply`: makes the cluster's roles, databases, privileges and access rules match a file.

import { text } from 'node:stream/consumers';
import { EXIT_CODES, type ExitCode, pluralize, UnderstudyError } from '@understudy/core/cluster';
import { readPasswords } from '../../declarations/file.ts';
import { parseConfigText, readConfigFile } from '../../settings/file.ts';
import { connectToApi } from '../client/target.ts';
import { reportWhileWaiting } from '../client/wait-report.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

const TIMEOUT_MS = 3_600_000;

export interface ApplyOptions extends CommonCliOptions {
  readonly file: string;
  readonly dryRun?: boolean;
}

export async function run(context: CommandContext, options: ApplyOptions): Promise<ExitCode> {
  const { dryRun = false, json } = options;
  const { terminal } = context;
  const file =
    options.file === '-'
      ? parseConfigText('/dev/stdin', await text(process.stdin))
      : (await readConfigFile(context.cwd, options.file))!;
  const passwords = await readPasswords(file, context);
  const client = await connectToApi(context, options, 'apply');
  const outcome = client.apply({ text: file.text, name: options.file, passwords, dryRun }, TIMEOUT_MS);
  const result = await (json ? outcome : reportWhileWaiting(terminal, client, outcome));
  const { changes, notes, remaining } = result;
  if (json) terminal.out(`${JSON.stringify({ done: !dryRun && remaining.length === 0, ...result })}\n`);
  else
    for (const line of [...changes.map(each => `- ${each}`), ...notes.map(each => `note: ${each}`)])
      terminal.out(`${line}\n`);
  if (remaining.length > 0)
    throw new UnderstudyError('apply-unfinished', { remaining: `\n- ${remaining.join('\n- ')}` });
  const count = pluralize(changes.length, 'change');
  const summary = dryRun
    ? `This would make ${count}. Nothing was changed.`
    : `Done, with ${count}. The cluster matches the file.`;
  if (!json) terminal.out(`${summary}\n`);
  return EXIT_CODES.ok;
}
