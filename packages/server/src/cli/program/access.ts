// Defines `understudy config access` and its subcommands.

import type { Command } from 'commander';
import { type DefineCommand, DRY_RUN_OPTION } from './define.ts';

export function addAccessCommands(config: Command, define: DefineCommand): void {
  const access = config.command('access').description('Show and change who may log in, from where and how.');
  const change = () => import('../commands/access/change.ts');
  define(access, 'set', 'Replace the access rules of all routers and members.', change)
    .argument('<file>', 'rules in the syntax of pg_hba.conf, or - for standard input')
    .option('--maps <file>', 'a pg_ident.conf with the user name maps that the rules use')
    .option(...DRY_RUN_OPTION);
  define(access, 'get', 'Print the access rules.', () => import('../commands/access/get.ts'));
  define(access, 'reset', 'Remove the access rules.', change).option(...DRY_RUN_OPTION);
}
