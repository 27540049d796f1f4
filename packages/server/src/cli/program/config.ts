// Defines the commands that configure PostgreSQL on all members: `config` and `extension`.

import { didYouMean, UnderstudyError } from '@understudy/core/cluster';
import { type Command, Option } from 'commander';
import { addAccessCommands } from './access.ts';
import { type DefineCommand, DRY_RUN_OPTION, hideClusterSelectionOptions } from './define.ts';

const NAME_ARGUMENT = ['<name>', 'a setting of PostgreSQL or Understudy, such as work_mem or proxy.poolSize'] as const;

export function addConfigCommands(program: Command, define: DefineCommand): void {
  const config = program
    .command('config')
    .description('Show and change settings and access rules; set up shell completion.');
  const change = () => import('../commands/config/change.ts');
  define(config, 'set', 'Change a setting on all members or routers, now and in the future.', change)
    .argument(...NAME_ARGUMENT)
    .argument('<value>', 'without quotes; a list is a,b and a map is a=1,b=2')
    .option(...DRY_RUN_OPTION);
  define(config, 'unset', 'Undo `config set` or ALTER SYSTEM SET.', change)
    .argument(...NAME_ARGUMENT)
    .option(...DRY_RUN_OPTION);
  define(
    config,
    'get',
    'Show the value in force and its source, or all settings that were made for the cluster.',
    () => import('../commands/config/get.ts'),
  ).argument('[name]', NAME_ARGUMENT[1]);
  define(
    config,
    'diff',
    'Show the settings that differ between the members or await a restart.',
    () => import('../commands/config/diff.ts'),
  );
  const example = define(
    config,
    'example',
    'Print a commented configuration file.',
    () => import('../commands/config/example.ts'),
  ).addOption(
    new Option('--kind <kind>', 'the command that uses the file').choices(['up', 'member', 'proxy']).default('up'),
  );
  hideClusterSelectionOptions(example);
  addAccessCommands(config, define);
  config
    .command('completion')
    .description('Print a script that completes commands and flags.')
    .addOption(new Option('--json').hideHelp())
    .argument('<shell>', 'bash, zsh or fish')
    .action(async (shell: string) => {
      const { SHELLS, completionScript } = await import('../commands/config/completion.ts');
      const supportedShell = SHELLS.find((name: string) => name === shell);
      if (!supportedShell) {
        throw new UnderstudyError('bad-usage', {
          why: `${shell} is not one of ${SHELLS.join(', ')}.${didYouMean(shell, SHELLS)}`,
          help: 'understudy config completion --help',
        });
      }
      program.configureOutput().writeOut?.(completionScript(supportedShell, program));
    });
}

export function addApplyCommand(program: Command, define: DefineCommand): void {
  define(
    program,
    'apply',
    "Make the cluster's roles, databases, privileges and access rules match a file.",
    () => import('../commands/apply.ts'),
  )
    .argument('<file>', 'a YAML file with the keys roles, databases and accessRules, or - for standard input')
    .option(...DRY_RUN_OPTION);
}

export function addExtensionCommands(program: Command, define: DefineCommand): void {
  define(
    program.command('extension').description('Add an extension to the cluster.'),
    'add',
    'Install an extension or name its package, check every member, preload it if necessary, and create it.',
    () => import('../commands/extension.ts'),
  )
    .argument('<name>', 'as in CREATE EXTENSION, such as vector')
    .option('--database <name>', 'the database to create it in (default: that of `understudy url`)')
    .option(...DRY_RUN_OPTION);
}
