import type { Command } from 'commander';
import { describe, expect, it } from 'vitest';
import type { CommandContext } from '../../../src/cli/context/command-context.ts';
import {
  detectProgramName,
  findFlagValue,
  formatCommand,
  rewriteCommandHints,
} from '../../../src/cli/context/command-hints.ts';
import { createProgram } from '../../../src/cli/program/program.ts';

/** Returns the commands that have no subcommands, with their full names. */
function listLeafCommands(parent: Command, prefix = ''): (readonly [string, Command])[] {
  return parent.commands.flatMap(command => {
    const name = prefix + command.name();
    return command.commands.length > 0 ? listLeafCommands(command, `${name} `) : [[name, command] as const];
  });
}

describe('commands in hints', () => {
  it.each([
    ['/home/me/.npm/_npx/0a1b2c/node_modules/.bin/understudy', '/srv/app', 'npx pg-understudy'],
    ['/srv/app/node_modules/.bin/understudy', '/srv/app/src', 'npx pg-understudy'],
    ['/src/understudy/packages/server/bin/understudy.mjs', '/src/understudy', 'npx pg-understudy'],
    ['/home/me/.local/share/pnpm/global/5/node_modules/pg-understudy/bin/understudy.mjs', '/srv/app', 'understudy'],
    ['/usr/local/bin/understudy', '/srv/app', 'understudy'],
  ])('%s in %s is called as %s', (path, cwd, program) => expect(detectProgramName(path, cwd)).toBe(program));

  it.each([
    [['status', '--data', './west'], './west'],
    [['status', '--data=./west'], './west'],
    [['psql', '--', '--data', 'x'], null],
    [['status'], null],
  ])('%j names the directory %s', (argv, data) => expect(findFlagValue(argv, '--data')).toBe(data));

  it.each([
    ['status --watch', 'npx pg-understudy status --data ./west --watch'],
    ['replica add', 'npx pg-understudy replica add --data ./west'],
    ['replica remove n3', 'npx pg-understudy replica remove --data ./west n3'],
    ['psql -- -c "select 1"', 'npx pg-understudy psql --data ./west -- -c "select 1"'],
    ['cluster finish-import', 'npx pg-understudy cluster finish-import --data ./west'],
    ['config access get', 'npx pg-understudy config access get --data ./west'],
    ['up --help', 'npx pg-understudy up --help'],
    ['machine', 'npx pg-understudy machine'],
    ['init --machines 10.0.0.1', 'npx pg-understudy init --machines 10.0.0.1'],
  ])('%s is formatted as %s', (command, expected) =>
    expect(formatCommand({ program: 'npx pg-understudy', dataDirectory: './west' }, command)).toBe(expected),
  );

  it.each([
    ['status --watch', 'understudy status --url https://10.0.0.1:8008 --ca ca.crt --watch'],
    ['up', 'understudy up'],
    ['machine status', 'understudy machine status'],
  ])('after --url, %s is formatted as %s', (command, expected) => {
    const caller = { program: 'understudy', dataDirectory: null, url: 'https://10.0.0.1:8008', ca: 'ca.crt' };
    expect(formatCommand(caller, command)).toBe(expected);
  });

  it.each([
    ['--data', { dataDirectory: './west' }],
    ['--url', { dataDirectory: null, url: 'https://10.0.0.1:8008' }],
  ])('%s is added to exactly the commands whose help shows it', (flag, flags) => {
    const commands = listLeafCommands(createProgram({} as CommandContext, () => undefined, '0'));
    const withFlagInHint = commands.filter(([name]) =>
      formatCommand({ program: 'understudy', ...flags }, name).includes(flag),
    );
    const withFlagInHelp = commands.filter(([, { options }]) =>
      options.some(({ long, hidden }) => long === flag && !hidden),
    );
    // Only a member's own API rebuilds it, and the user may have asked another one.
    const expected = withFlagInHelp
      .map(([name]) => name)
      .filter(name => flag !== '--url' || name !== 'replica rebuild');
    expect(withFlagInHint.map(([name]) => name)).toEqual(expected);
  });

  it('rewrites only commands in backticks', () => {
    const caller = { program: 'npx pg-understudy', dataDirectory: "my data's" };
    expect(rewriteCommandHints(caller, 'Run `understudy up`, and see `understudy.continuity` of understudy.')).toBe(
      "Run `npx pg-understudy up --data 'my data'\\''s'`, and see `understudy.continuity` of understudy.",
    );
  });
});
