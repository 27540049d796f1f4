// Options and defaults that the `backup` subcommands share.

import type { TargetOptions } from '../../context/command-context.ts';

export const DEFAULT_BACKUP_DIRECTORY = './understudy-backups';

export interface BackupCommandOptions extends TargetOptions {
  readonly into?: string;
}
