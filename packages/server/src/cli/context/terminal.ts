// The output streams of a command, behind an interface that tests can replace.

import pc from 'picocolors';

type Colors = ReturnType<typeof pc.createColors>;

/** A command writes data to `out`, and progress and messages to `err`. */
export interface Terminal {
  out(text: string): void;
  err(text: string): void;
  readonly outIsTty: boolean;
  readonly errIsTty: boolean;
  /** Width of `out` in characters. */
  columns(): number;
  /** Colours for `out`. They are disabled if `out` is not a TTY or if NO_COLOR is set. */
  readonly outColors: Colors;
  readonly errColors: Colors;
}

/** The width to use when the output is not a terminal. */
const DEFAULT_COLUMNS = 100;

/** Returns the Terminal for this process's stdout and stderr, which may be files or pipes. */
export function createProcessTerminal(): Terminal {
  const { stdout, stderr, env } = process;
  const colors = (stream: NodeJS.WriteStream): Colors =>
    pc.createColors(stream.isTTY && !env['NO_COLOR'] && env['TERM'] !== 'dumb');
  return {
    out: text => void stdout.write(text),
    err: text => void stderr.write(text),
    outIsTty: stdout.isTTY,
    errIsTty: stderr.isTTY,
    // A terminal of unknown size reports 0 columns.
    columns: () => stdout.columns || DEFAULT_COLUMNS,
    outColors: colors(stdout),
    errColors: colors(stderr),
  };
}

export type { Colors };
