// Groups the commands by task in `understudy --help`.

import type { Command } from 'commander';

const HELP_COMMAND_GROUP = 'Learn and get help:';

/** The headings, each with its commands, in the order in which they are shown. */
export const HELP_GROUPS: Readonly<Record<string, readonly string[]>> = {
  'Start and stop:': ['up', 'down', 'list', 'destroy'],
  'Develop and test:': ['url', 'psql', 'run', 'test'],
  'Monitor and troubleshoot:': ['status', 'events', 'logs', 'activity', 'statements', 'explain', 'doctor', 'report'],
  'Manage replicas and failover:': ['replica', 'switchover', 'failover', 'pause', 'resume'],
  'Configure and upgrade:': ['config', 'access', 'extension', 'restart', 'upgrade'],
  'Back up and recover:': ['backup', 'restore', 'fork', 'promote', 'demote'],
  'Migrate to or from Understudy:': ['adopt', 'switch', 'release'],
  'Run on several machines:': ['init', 'member', 'proxy', 'machine', 'move'],
  [HELP_COMMAND_GROUP]: ['demo', 'completion'],
};

/** Puts the program's commands into their groups, and adds the `help` command. */
export function groupCommands(program: Command): void {
  for (const [heading, names] of Object.entries(HELP_GROUPS))
    for (const command of program.commands) if (names.includes(command.name())) command.helpGroup(heading);
  // Commander shows groups and commands in the order of this array, and has no setting for the order of groups.
  const order = Object.values(HELP_GROUPS).flat();
  (program.commands as Command[]).sort((a, b) => order.indexOf(a.name()) - order.indexOf(b.name()));
  program.commandsGroup(HELP_COMMAND_GROUP).helpCommand(true);
}
