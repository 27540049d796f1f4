import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { delimiter, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { UNDERSTUDY_BIN } from '../../support/cluster.ts';
import { freePort } from '../../support/free-port.ts';
import { type ProcessResult, run } from '../../support/program.ts';
import { has } from '../../support/requirements.ts';

/** A command from docs/tutorial.md and the output shown there. */
interface Step {
  readonly command: string;
  readonly output: string;
}

const TUTORIAL = readFileSync(new URL('../../../docs/tutorial.md', import.meta.url), 'utf8');
const STEPS: readonly Step[] = [...TUTORIAL.matchAll(/```sh\n([^`]+)\n```\n\n```text\n([^`]+)\n```/g)].map(
  ([, command, output]) => ({
    command: command!,
    output: output!,
  }),
);

/**
 * Turns the documented output into a pattern. `…` stands for text that varies between runs: any text within a line, or
 * any number of lines if it is alone on a line. Runs of spaces may have any length.
 */
function patternOf(output: string): RegExp {
  const lines = output.split('\n').map(line => {
    if (line === '…') return '(?:.*\\n)*?';
    const parts = line.split('…').map(part => part.replaceAll(/[.*+?^${}()|[\]\\]/g, '\\$&').replaceAll(/ +/g, ' +'));
    return `${parts.join('.*')}\\n`;
  });
  return new RegExp(`^${lines.join('')}$`);
}

describe.runIf(has('psql'))('the tutorial, command by command', () => {
  let parent: string;
  let env: NodeJS.ProcessEnv;

  beforeAll(async () => {
    parent = mkdtempSync(join(tmpdir(), 'understudy-tutorial-'));
    chmodSync(parent, 0o755);
    // A stand-in for `npx` that runs the command from this checkout.
    const bin = join(parent, 'bin');
    mkdirSync(bin);
    writeFileSync(join(bin, 'npx'), `#!/bin/sh\nshift\nexec "${process.execPath}" "${UNDERSTUDY_BIN}" "$@"\n`, {
      mode: 0o755,
    });
    const [, file, application] = /`([\w.]+)`:\n\n```js\n([^`]+)```/.exec(TUTORIAL)!;
    writeFileSync(join(parent, file!), application!);
    symlinkSync(new URL('../../../node_modules', import.meta.url), join(parent, 'node_modules'));
    env = {
      PATH: `${bin}${delimiter}${process.env['PATH']}`,
      NO_COLOR: '1',
      UNDERSTUDY_PORT: String(await freePort()),
      UNDERSTUDY_HTTP_PORT: String(await freePort()),
      UNDERSTUDY_MEMBER_PORT: String(await freePort()),
    };
  });
  afterAll(async () => {
    await runInShell('npx pg-understudy down');
    rmSync(parent, { recursive: true, force: true });
  });

  /** Runs a command and merges stderr into stdout, as a terminal shows them. */
  function runInShell(command: string): Promise<ProcessResult> {
    return run('sh', ['-c', `${command} 2>&1`], { cwd: parent, env });
  }

  it('every shell block of the tutorial is run', () => {
    expect(STEPS.length).toBe([...TUTORIAL.matchAll(/^```sh$/gm)].length);
  });

  it.each(STEPS)('$command', async ({ command, output }) => {
    const { code, stdout } = await runInShell(command);
    expect(stdout).toMatch(patternOf(output));
    expect(code).toBe(0);
  });
});

describe('the pattern for documented output', () => {
  it.each([
    ['a\n…\nb', 'a\nb\n', true],
    ['a\n…\nb', 'a\nx\ny\nb\n', true],
    ['a … b', 'a  x   b\n', true],
    ['a', 'a\nb\n', false],
    ['a.c', 'abc\n', false],
    ['a\n…', 'b\na\n', false],
  ])('%j matches %j: %s', (output, actual, matches) => expect(patternOf(output).test(actual)).toBe(matches));
});
