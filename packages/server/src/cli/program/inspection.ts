// Defines the inspection commands (`status`, `url`, `psql`, `events`, `explain`) and the helper commands (`demo`,
// `doctor`).

import { parseDuration } from '@understudy/core/cluster';
import { type Command, InvalidArgumentError, Option } from 'commander';
import { type DefineCommand, DRY_RUN_OPTION, hideRemoteClusterOptions } from './define.ts';

export function addInspectionCommands(program: Command, define: DefineCommand): void {
  define(
    program,
    'status',
    'Show the state of the cluster. Exit code: 0 healthy, 3 degraded, 4 no primary.',
    () => import('../commands/status.ts'),
  ).option('--watch', 'refresh every second until Ctrl-C');
  define(program, 'url', 'Print the connection string, with the password.', () => import('../commands/url.ts'))
    .addOption(
      new Option('--role <role>', 'who to connect to').choices(['router', 'primary', 'replica']).default('router'),
    )
    .option('--member <id>', 'connect directly to this member');
  define(
    program,
    'psql',
    'Open psql on the router, or a built-in client if there is no psql. Arguments after -- go to psql.',
    () => import('../commands/psql.ts'),
  )
    .addOption(
      new Option('--role <role>', 'who to connect to').choices(['router', 'primary', 'replica']).default('router'),
    )
    .option('--member <id>', 'connect directly to this member')
    .option('--built-in', 'use the built-in client even if there is a psql')
    .argument('[args...]', "psql's own arguments")
    .allowUnknownOption();
  define(program, 'events', 'Show the events of the cluster, oldest first.', () => import('../commands/events.ts'))
    .option('--follow', 'keep showing new events until Ctrl-C')
    .option('--verbose', 'also show internal steps, and every repeat of a failure')
    .option(
      '--limit <count>',
      'show only the newest events, and the start of the last failover',
      integerParser(1, 2000),
      50,
    );
  hideRemoteClusterOptions(
    define(
      program,
      'logs',
      'Show the logs of the PostgreSQL servers and the router on this machine.',
      () => import('../commands/logs.ts'),
    )
      .argument('[member]', 'only this member, or `router`')
      .option('-f, --follow', 'keep showing new lines until Ctrl-C')
      .option(
        '-n, --lines <count>',
        'how many of the newest lines of each log to show first',
        integerParser(0, 1_000_000),
        50,
      ),
  );
  const activity = program.command('activity').description('List the clients, and stop them.');
  const defineForClients = (name: string, description: string): Command =>
    define(activity, name, description, () => import('../commands/workload/activity.ts'))
      .option('--application <name>', 'only the clients with this application_name')
      .option('--address <host>', 'only the clients from this IP address, with or without a port')
      .option('--role <name>', 'only the clients of this role')
      .option('--database <name>', 'only the clients of this database')
      .option('--idle-for <time>', 'only the clients that have been idle this long, e.g. 30s or 5min', parseIdleTime)
      .option('--in-transaction', 'only the clients in a transaction')
      .option('--pinned', 'only the clients that keep a server connection, such as listeners')
      .option('--routed', 'only the clients of routers, and no direct connections to servers')
      .option('--blocking', 'only the heads of lock queues whose transaction is at least a second old');
  defineForClients('list', 'List the clients of all routers and servers.').option(
    '--all',
    'do not shorten a long list',
  );
  for (const [action, description] of [
    ['cancel', "Cancel the chosen clients' statements."],
    ['terminate', 'Disconnect the chosen clients, and roll their transactions back.'],
  ] as const)
    defineForClients(action, description)
      .argument('[ids...]', 'IDs from the list, or MEMBER/PID for the client of a backend')
      .option(...DRY_RUN_OPTION)
      .setOptionValue('action', action);
  define(
    activity,
    'statements',
    'Show pg_stat_statements, added up over all members.',
    () => import('../commands/workload/statements.ts'),
  )
    .addOption(
      new Option('--order <column>', 'the column to sort by').choices(['total', 'calls', 'mean']).default('total'),
    )
    .option('--role <name>', 'only the statements of this role')
    .option('--database <name>', 'only the statements in this database')
    .option('--limit <count>', 'how many statements to show', integerParser(1, 5000), 20);
  define(
    activity,
    'indexes',
    'Show the scans and sizes of indexes, added up over all members.',
    () => import('../commands/workload/indexes.ts'),
  ).option('--database <name>', 'only the indexes of this database');
  define(
    program,
    'reconnect',
    'Replace the pooled backends. Clients stay connected.',
    () => import('../commands/workload/reconnect.ts'),
  ).option('--database <name>', 'only the backends of this database');
  define(
    program.command('notify').description('Try the webhook that gets alarms.'),
    'test',
    'Send a test message to notify.url.',
    () => import('../commands/notify-test.ts'),
  );
  define(
    program,
    'explain',
    'Ask the router where a statement would run, and why. It is not run.',
    () => import('../commands/explain.ts'),
  )
    .argument('<sql>', 'the statement')
    .option('--database <name>', 'database of the statement (default: that of `understudy url`)')
    .option('--role <name>', 'role that sends the statement (default: that of `understudy url`)');
}

export function addUtilityCommands(program: Command, define: DefineCommand): void {
  define(program, 'demo', 'Take a guided tour on the running cluster.', () => import('../commands/demo.ts'))
    .option('--chapter <id...>', 'only these chapters')
    .option('--yes', 'play without asking; three chapters kill the primary, and one adds a replica');
  define(
    program,
    'doctor',
    'Check whether this machine can run a cluster, or write a diagnostic report.',
    () => import('../commands/doctor.ts'),
  )
    .option('--production', 'check a running cluster against the production checklist instead')
    .addOption(
      new Option(
        '--report [file]',
        'write a diagnostic report without secrets instead (default: ./understudy-report-TIME.json)',
      ).conflicts('production'),
    );
}

function integerParser(min: number, max: number): (text: string) => number {
  return text => {
    const value = Number(text);
    if (!/^\d+$/.test(text) || value < min || value > max)
      throw new InvalidArgumentError(`It must be a whole number from ${min} to ${max}.`);
    return value;
  };
}

function parseIdleTime(text: string): number {
  const ms = parseDuration(text);
  if (ms === null) throw new InvalidArgumentError('It must be a duration such as 30s, 5min or 1h.');
  return ms;
}
