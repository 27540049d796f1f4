// `understudy backup verify`: checks every file of a backup against its manifest.

import { resolve } from 'node:path';
import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { toBackupError } from '../../../cluster-dir/user-errors.ts';
import { verifyBackup } from '../../../postgres/index.ts';
import type { CommandContext, CommonCliOptions } from '../../context/command-context.ts';

export interface BackupVerifyOptions extends CommonCliOptions {
  /** The path of the backup's directory. */
  readonly backup: string;
}

export async function run(context: CommandContext, options: BackupVerifyOptions): Promise<ExitCode> {
  const directory = resolve(context.cwd, options.backup);
  const metadata = await verifyBackup(directory).catch((error: unknown) => {
    throw toBackupError(error, directory);
  });
  context.terminal.out(
    options.json
      ? `${JSON.stringify({ directory, ...metadata })}\n`
      : `${directory} is complete: ${metadata.files} files match the manifest.\n`,
  );
  return EXIT_CODES.ok;
}
