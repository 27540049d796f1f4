import { describe, expect, it } from 'vitest';
import { printConnectionInstructions } from '../../src/cli/client/connection-info.ts';
import { completionScript, listCompletionEntries, SHELLS } from '../../src/cli/commands/config/completion.ts';
import type { CommandContext } from '../../src/cli/context/command-context.ts';
import { formatCommand } from '../../src/cli/context/command-hints.ts';
import { withCommandHintsForCluster, withRewrittenCommandHints } from '../../src/cli/context/hint-terminal.ts';
import { createProgressView, formatProgressStep } from '../../src/cli/output/progress-view.ts';
import { formatTable, wrapText } from '../../src/cli/output/table.ts';
import { createProgram } from '../../src/cli/program/program.ts';
import { status } from '../support/status.ts';
import { RecordedTerminal } from '../support/terminal.ts';

describe('formatTable', () => {
  const columns = [
    { title: 'A', align: 'left', dropPriority: 0, cell: (row: string) => row },
    { title: 'WIDE', align: 'right', dropPriority: 2, cell: () => 'xxxxxxxxxx' },
    { title: 'B', align: 'right', dropPriority: 1, cell: () => '1' },
  ] as const;

  it('leaves out columns, the highest rank first, until it fits', () => {
    expect(formatTable(['row'], columns, 40)).toEqual(['A          WIDE  B', 'row  xxxxxxxxxx  1']);
    expect(formatTable(['row'], columns, 10)).toEqual(['A    B', 'row  1']);
    expect(formatTable(['row'], columns, 1)).toEqual(['A', 'row']);
  });
});

describe('wrapText', () => {
  it('breaks at spaces only', () => {
    expect(wrapText('one two three', 7)).toEqual(['one two', 'three']);
    expect(wrapText('run `a b` or `c d`.', 6)).toEqual(['run', '`a b`', 'or', '`c d`.']);
    expect(wrapText('unbreakable', 3)).toEqual(['unbreakable']);
  });
});

describe('a command that refers to another cluster', () => {
  it('suggests commands for that cluster, not the one it was invoked for', () => {
    const terminal = new RecordedTerminal();
    const invocation = { program: 'understudy', dataDirectory: '/srv/shop' };
    const context = {
      terminal: withRewrittenCommandHints(terminal, invocation),
      invocation,
    } as Partial<CommandContext> as CommandContext;
    const copy = withCommandHintsForCluster(context, '/srv/copy');
    copy.terminal.err('Stop it with `understudy down`.');
    expect(terminal.errText).toBe('Stop it with `understudy down --data /srv/copy`.');
    expect(formatCommand(copy.invocation, 'down')).toBe('understudy down --data /srv/copy');
  });
});

describe('progress', () => {
  const copy = { kind: 'step', member: 'n2', step: 'clone', message: 'n2: copying the primary' } as const;

  it('is plain lines without bytes where there is no terminal', () => {
    const terminal = new RecordedTerminal();
    const view = createProgressView(terminal);
    view.show({ ...copy, state: 'begin' });
    view.show({ ...copy, state: 'progress', bytesDone: 10, bytesTotal: 100 });
    view.show({ ...copy, state: 'done', message: 'n2: copy complete' });
    view.end();
    expect(terminal.errText).toBe('.. n2: copying the primary\nok n2: copy complete\n');
  });

  it('redraws on a terminal and keeps finished steps', () => {
    const terminal = new RecordedTerminal({ tty: true });
    const view = createProgressView(terminal);
    view.show({ ...copy, state: 'begin' });
    view.show({ ...copy, state: 'done', message: 'n2: copy complete' });
    view.end();
    expect(terminal.errText.slice(1)).toBe(' n2: copying the primary\n\u001b[1A\u001b[J✓ n2: copy complete\n');
  });

  it('draws a bar where the length is known', () => {
    const bytes = { bytesDone: 12 * 1024 ** 2, bytesTotal: 24 * 1024 ** 2 };
    expect(formatProgressStep({ ...copy, state: 'progress', ...bytes })).toBe(
      'n2: copying the primary  ██████████░░░░░░░░░░ 12 MB of 24 MB',
    );
    expect(formatProgressStep({ ...copy, state: 'progress', bytesDone: 512 })).toBe('n2: copying the primary  512 B');
  });
});

describe('the final output of up', () => {
  const info = {
    status: status(),
    url: 'postgres://postgres:secret@127.0.0.1:5432/postgres',
    token: 'right-token',
    mode: 'detached',
  } as const;
  const print = (terminal: RecordedTerminal, json: boolean): string => {
    printConnectionInstructions(
      info,
      {
        terminal,
        env: {},
        cwd: '/',
        invocation: { program: 'npx pg-understudy', dataDirectory: null },
        confirm: null,
        prompt: null,
        trapInterrupts: () => new AbortController().signal,
      },
      json,
    );
    return terminal.outText;
  };

  it('shows secrets on a terminal only', () => {
    expect(print(new RecordedTerminal({ tty: true }), false)).toContain('postgres://postgres:secret@');
    const piped = print(new RecordedTerminal(), false);
    expect(piped).toContain('connect    postgres://postgres@127.0.0.1:5432/postgres');
    expect(piped).not.toMatch(/secret|right-token/);
  });

  it('is the status document as JSON', () => {
    expect(JSON.parse(print(new RecordedTerminal(), true))).toEqual(status());
  });
});

describe('completion', () => {
  const program = createProgram({} as CommandContext, () => {}, '0');

  it.each(SHELLS)('for %s includes every command and every visible flag', shell => {
    const script = completionScript(shell, program);
    for (const { path, flags } of listCompletionEntries(program)) {
      for (const word of path.split(' ')) expect(script).toContain(word);
      for (const { name } of flags) expect(script).toContain(name.slice(2));
    }
    expect(script).not.toContain('background');
  });
});
