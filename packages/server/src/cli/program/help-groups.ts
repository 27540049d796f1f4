// Groups the commands by task in `understudy --help`.

import type { Command } from 'commander';

/** The headings, each with its commands, in the order in which they are shown. */
export const HELP_GROUPS: Readonly<Record<string, readonly string[]>> = {
  'Start and stop:': ['up', 'down', 'destroy'],
  'Learn, develop and test:': ['demo', 'url', 'psql', 'run', 'test'],
  'Monitor and troubleshoot:': ['status', 'events', 'logs', 'activity', 'explain', 'doctor', 'notify'],
  'Manage replicas and failover:': ['replica', 'switchover', 'failover'],
  'Configure and maintain:': ['apply', 'config', 'extension', 'reconnect', 'cluster'],
  'Back up and recover:': ['backup', 'restore', 'fork', 'standby'],
  'Run on several machines:': ['init', 'member', 'proxy', 'machine'],
};

/** Puts the program's commands into their groups. The `help` command works, but is not listed beside --help. */
export function groupCommands(program: Command): void {
  for (const [heading, names] of Object.entries(HELP_GROUPS))
    for (const command of program.commands) if (names.includes(command.name())) command.helpGroup(heading);
  // Commander shows groups and commands in the order of this array, and has no setting for the order of groups.
  const order = Object.values(HELP_GROUPS).flat();
  (program.commands as Command[]).sort((a, b) => order.indexOf(a.name()) - order.indexOf(b.name()));
  program.configureHelp({ visibleCommands: command => [...command.commands] });
}
