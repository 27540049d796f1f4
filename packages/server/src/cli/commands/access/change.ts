// `understudy config access set` and `reset`: replace or remove the cluster's access rules.

import { resolve } from 'node:path';
import { text } from 'node:stream/consumers';
import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { readFile } from '@understudy/os/fs';
import { withNameMaps } from '@understudy/postgres/config';
import { connectToApi } from '../../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';

const TIMEOUT_MS = 30_000;

export interface AccessChangeOptions extends CommonCliOptions {
  /** Absent for `reset`. */
  readonly file?: string;
  readonly maps?: string;
  readonly dryRun?: boolean;
}

export async function run(context: CommandContext, options: AccessChangeOptions): Promise<ExitCode> {
  const { file, maps, dryRun, json } = options;
  const ident = maps === undefined ? '' : await readRules(maps, context.cwd);
  const rules = file === undefined ? null : withNameMaps(await readRules(file, context.cwd), ident);
  const client = await connectToApi(context, options, 'config access');
  const result = await client.performOperation('POST', '/access', { rules, dryRun }, TIMEOUT_MS);
  context.terminal.out(`${json ? JSON.stringify(result) : result.message}\n`);
  return EXIT_CODES.ok;
}

function readRules(file: string, cwd: string): Promise<string> {
  return (file === '-' ? text(process.stdin) : readFile(resolve(cwd, file), 'utf8')).catch((error: Error) => {
    throw new UnderstudyError('bad-access-rules', { why: error.message }, { cause: error });
  });
}
