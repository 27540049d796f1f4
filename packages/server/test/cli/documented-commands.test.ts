import { readFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { type Command, CommanderError } from 'commander';
import { describe, expect, it } from 'vitest';
import { listProjectFiles } from '../../../../scripts/project-files.ts';
import type { CommandContext } from '../../src/cli/context/command-context.ts';
import { createProgram } from '../../src/cli/program/program.ts';

const ROOT = fileURLToPath(new URL('../../../../', import.meta.url));

interface Mention {
  readonly line: string;
  /** The arguments after `understudy`. */
  readonly args: readonly string[];
  /** A command named in a sentence may omit operands; a line meant to be typed may not. */
  readonly inProse: boolean;
}

/** Finds `understudy …`, `npx pg-understudy …` and `npm start -- …`, on a line of its own or in backticks. */
function findMentions(markdown: string): readonly Mention[] {
  const typed = markdown
    .split('\n')
    .map(line => /^(?: {4})?\$?\s*(?:sudo )?(?:npx pg-)?(?:understudy (.+)|npm start -- (.+))$/.exec(line.trimEnd()));
  const quoted = [...markdown.matchAll(/`(?:npx pg-)?understudy ([^`…]+)`/g)];
  return [
    ...typed.flatMap(match =>
      match ? [{ line: match[0].trim(), args: words(match[1] ?? `up ${match[2]}`), inProse: false }] : [],
    ),
    ...quoted.map(match => ({ line: match[0], args: words(match[1]!), inProse: true })),
  ];
}

/** Splits arguments as a shell would, ignoring anything after a pipe, a comment or a list of alternatives. */
function words(text: string): readonly string[] {
  // An expression of a Helm template stands for one argument.
  const command = text.replaceAll(/\{\{.*?\}\}/g, 'VALUE').split(/ [|#;&]|\s{2,}/, 1)[0]!;
  return [...command.matchAll(/"((?:\\.|[^"\\])*)"|'([^']*)'|(\S+)/g)].map(match => match[1] ?? match[2] ?? match[3]!);
}

/** Returns the real program with its actions disabled, so that it only parses. */
function parser(): Command {
  const program = createProgram({} as CommandContext, () => undefined, '0');
  const silence = (command: Command): void => {
    command.exitOverride().configureOutput({ writeOut: () => undefined, writeErr: () => undefined });
    if (command.commands.length === 0) command.action(() => undefined);
    for (const child of command.commands) silence(child);
  };
  silence(program);
  return program;
}

/** Returns the program's parse error for the command, or null if it is valid. */
function findParseError({ args, inProse }: Mention): string | null {
  try {
    parser().parse([...args], { from: 'user' });
    return null;
  } catch (error) {
    if (!(error instanceof CommanderError)) throw error;
    if (error.exitCode === 0) return null;
    return inProse && ['commander.missingArgument', 'commander.help'].includes(error.code) ? null : error.message;
  }
}

const FOLDERS = ['docs', 'examples', 'packaging'];
const files = [
  'packages/server/README.md',
  ...listProjectFiles('.', /^[^/]+\.md$/),
  ...FOLDERS.flatMap(folder => listProjectFiles(folder, /\.(md|yaml)$/)),
];

describe('every command in the documentation parses', () => {
  it.each(files)('%s', file => {
    const refused = findMentions(readFileSync(`${ROOT}${file}`, 'utf8')).flatMap(mention => {
      const why = findParseError(mention);
      return why === null ? [] : [`${mention.line}: ${why}`];
    });
    expect(refused).toEqual([]);
  });

  it('examples use HTTPS for remote machines, as `understudy init` configures', () => {
    const inTheClear = files.flatMap(file =>
      findMentions(readFileSync(`${ROOT}${file}`, 'utf8')).filter(({ line }) => /--url http:\/\/10\./.test(line)),
    );
    expect(inTheClear).toEqual([]);
  });

  it.each([
    ["runs someone else's package", /npx\s+understudy/],
    ['has a password among its arguments', /^(?!.*(?:const|export) )[^|].*(?:postgresql:\/\/\w+:\w+@|--password \w)/],
  ])('no example %s', (_, pattern) => {
    const lines = files.flatMap(file => readFileSync(`${ROOT}${file}`, 'utf8').split('\n'));
    expect(lines.filter(line => pattern.test(line))).toEqual([]);
  });

  it('the check detects invalid commands', () => {
    const lines = [
      '    npx pg-understudy statu',
      'understudy up --prot 1',
      'see `understudy replica remove`',
      '`understudy replica drop n3`',
      'understudy replica remove',
    ];
    expect(
      lines.map(line =>
        findMentions(line)
          .map(findParseError)
          .map(why => why !== null),
      ),
    ).toEqual([[true], [true], [false], [true], [true]]);
  });
});
