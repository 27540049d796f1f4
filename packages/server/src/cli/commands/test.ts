// `understudy test`: the faults and the reset of `pg-understudy/testing`, for tests in other languages.

import { EXIT_CODES, type ExitCode, formatDuration, parseDuration, UnderstudyError } from '@understudy/core/cluster';
import { PAUSED_LAG_MS } from '@understudy/core/failover';
import type { TestAction } from '../../api/facade.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

const TIMEOUT_MS = 120_000;

export type TestCommand = 'lag' | 'pause-replication' | 'resume-replication' | 'kill-primary' | 'snapshot' | 'reset';

export interface TestOptions extends CommonCliOptions {
  readonly time?: string;
  readonly replica?: string;
  readonly yes?: boolean;
}

export async function runTestCommand(
  context: CommandContext,
  command: TestCommand,
  options: TestOptions,
): Promise<ExitCode> {
  const action = toAction(command, options);
  const client = await connectToApi(context, options, 'test');
  const result = await client.performOperation('POST', '/test', { ...action }, TIMEOUT_MS);
  context.terminal.out(`${options.json ? JSON.stringify(result) : result.message}\n`);
  return EXIT_CODES.ok;
}

function toAction(command: TestCommand, { time = '', replica: member, yes }: TestOptions): TestAction {
  const usageError = (why: string): UnderstudyError =>
    new UnderstudyError('bad-usage', { why, help: `understudy test ${command} --help` });
  switch (command) {
    case 'lag': {
      const delayMs = time === '0' ? 0 : parseDuration(time);
      if (delayMs === null || delayMs > PAUSED_LAG_MS)
        throw usageError(`The lag must be a time such as 250ms or 2s, at most ${formatDuration(PAUSED_LAG_MS)}`);
      return { kind: 'lag', delayMs, member };
    }
    case 'pause-replication':
      return { kind: 'lag', delayMs: PAUSED_LAG_MS, member };
    case 'resume-replication':
      return { kind: 'lag', delayMs: 0, member };
    case 'reset':
      if (!yes) throw usageError('A reset discards all changes since the snapshot, so it needs --yes');
      return { kind: command };
    default:
      return { kind: command };
  }
}
