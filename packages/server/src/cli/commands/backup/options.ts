// Options and defaults that the `backup` subcommands share.

import type { CommonCliOptions } from '../../context/command-context.ts';

export const DEFAULT_BACKUP_DIRECTORY = './understudy-backups';

export interface BackupCommandOptions extends CommonCliOptions {
  /** The directory that holds the backups (--into). */
  readonly into?: string;
}
