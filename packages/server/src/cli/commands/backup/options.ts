// Options and defaults that the `backup` subcommands share.

import type { TargetOptions } from '../../context/command-context.ts';

export const DEFAULT_BACKUP_DIRECTORY = './understudy-backups';

export interface BackupCommandOptions extends TargetOptions {
  /** The directory that holds the backups (--into). */
  readonly into?: string;
}
