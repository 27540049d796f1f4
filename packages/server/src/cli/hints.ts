import { sep } from 'node:path';

/** How the reader of a hint calls this program, so that a command in it can be copied and run. */
export interface Caller {
  /** `understudy`, or what stands for it here. */
  readonly program: string;
  /** What was said with --data; null: nothing. */
  readonly data: string | null;
}

/**
 * By the path of the program that Node.js was started with, and where. A package that npx has fetched for one command is on no PATH, and `npx understudy` would fetch another package, which is
 * not ours. Pure.
 */
export function programOf(path: string, cwd: string): string {
  if (/[/\\]_npx[/\\]/.test(path)) return 'npx pg-understudy';
  const [project] = path.split(/[/\\](?:node_modules|packages[/\\]server)[/\\]/);
  const isOfProject = project !== path && (cwd === project || cwd.startsWith(`${project}${sep}`));
  return isOfProject ? 'npx understudy' : 'understudy';
}

/** The value of --data on a command line. Pure. */
export function dataIn(argv: readonly string[]): string | null {
  const end = argv.indexOf('--');
  const own = end === -1 ? argv : argv.slice(0, end);
  const at = own.indexOf('--data');
  return own.find(each => each.startsWith('--data='))?.slice('--data='.length) ?? (at === -1 ? null : (own[at + 1] ?? null));
}

/** These work on no cluster's directory. */
const WITHOUT_DATA = /^(init|member|proxy|machine|config|completion|backup (list|verify))\b/;

/** A command as the caller would type it: `status --watch` gives `npx understudy status --data ./west --watch`. Pure. */
export function commandText({ program, data }: Caller, command: string): string {
  if (data === null || WITHOUT_DATA.test(command) || /--(data|url|help)\b/.test(command)) return `${program} ${command}`;
  const [, name = '', rest = ''] = /^((?:[a-z]+(?: |$))+)(.*)$/s.exec(command) ?? [];
  const quoted = /^[\w./~:@%+-]+$/.test(data) ? data : `'${data.replaceAll("'", `'\\''`)}'`;
  return `${program} ${[name.trim(), `--data ${quoted}`, rest].filter(part => part !== '').join(' ')}`;
}

/** The same for each command that a text for people has in backticks. Pure. */
export function withCommands(caller: Caller, text: string): string {
  return text.replace(/`understudy ([a-z][^`]*)`/g, (_, command: string) => `\`${commandText(caller, command)}\``);
}
