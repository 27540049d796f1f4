// `understudy logs`: prints the logs of the PostgreSQL servers on this machine.

import { EXIT_CODES, type ExitCode, UnderstudyError } from '@understudy/core/cluster';
import { sleep } from '@understudy/os';
import { existsSync, readdirSync } from '@understudy/os/fs';
import { memberPaths } from '@understudy/postgres/formats';
import { logFileInFormat } from '@understudy/postgres/instance';
import { memberDirectory } from '../../cluster-dir/paths.ts';
import { findLocalCluster } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { LogReader } from '../output/log-reader.ts';

const POLL_MS = 200;

export interface LogsOptions extends CommonCliOptions {
  readonly member?: string;
  readonly follow?: boolean;
  readonly lines: number;
}

/** With several members, each line begins with its member's name. With --json, each object gets a `member` field. */
export async function run(context: CommandContext, options: LogsOptions): Promise<ExitCode> {
  const { paths } = await findLocalCluster(context, options, 'logs');
  if (!existsSync(paths.members)) throw new UnderstudyError('no-cluster', { path: paths.root });
  const listMembers = (): readonly string[] => (existsSync(paths.members) ? readdirSync(paths.members).sort() : []);
  const { member, json } = options;
  if (member !== undefined && !listMembers().includes(member))
    throw new UnderstudyError('unknown-member', { id: member, members: `${listMembers().join(', ')} on this machine` });
  const fileOf = (id: string): string =>
    logFileInFormat(memberPaths(memberDirectory(paths, id)).logFile, json ? 'jsonlog' : 'stderr');
  if (json && !listMembers().some(id => existsSync(fileOf(id))))
    throw new UnderstudyError('bad-option', {
      option: '--json',
      why: 'needs the setting `postgresLogFormat: jsonlog`',
      command: 'logs',
    });
  const format = (id: string, line: string): string =>
    json ? line.replace(/^\{/, `{"member":"${id}",`) : member === undefined ? `${id} | ${line}` : line;
  const signal = context.trapInterrupts();
  const readers = new Map<string, LogReader>();
  do {
    for (const id of member === undefined ? listMembers() : [member]) {
      if (!readers.has(id)) readers.set(id, new LogReader(fileOf(id), options.lines));
      const lines = await readers.get(id)!.readNewLines();
      context.terminal.out(lines.map(line => `${format(id, line)}\n`).join(''));
    }
    if (options.follow) await sleep(POLL_MS, signal);
  } while (options.follow && !signal.aborted);
  return EXIT_CODES.ok;
}
