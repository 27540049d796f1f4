// Messages often suggest a command to run next, such as `understudy status` (a command hint). This file rewrites each
// hint to use the program name and the --data or --url flag that the user typed, so that the user can copy and run it.

import { sep } from 'node:path';
import { quoteForShell } from '@understudy/core/cluster';

/** How the user invoked this program. */
export interface CliInvocation {
  /** `understudy`, or the npx command that runs it. */
  readonly program: string;
  /** The value of --data, or null if it was not given. */
  readonly dataDirectory: string | null;
  /** The values of --url and --ca, if they were given. */
  readonly url?: string | null;
  readonly ca?: string | null;
}

/**
 * Returns the command by which the user can run this program again, derived from the script path and the working
 * directory.
 *
 * With npx the name is always `pg-understudy`. The user may run a hint in another directory, where npx would download
 * `understudy`, which is someone else's package.
 */
export function detectProgramName(scriptPath: string, cwd: string): string {
  if (/[/\\]_npx[/\\]/.test(scriptPath)) return 'npx pg-understudy';
  const [project] = scriptPath.split(/[/\\](?:node_modules|packages[/\\]server)[/\\]/);
  const isProjectLocal = project !== scriptPath && (cwd === project || cwd.startsWith(`${project}${sep}`));
  return isProjectLocal ? 'npx pg-understudy' : 'understudy';
}

/** Returns the value of a flag such as `--data` in a command line, or null. */
export function findFlagValue(argv: readonly string[], flag: string): string | null {
  const end = argv.indexOf('--');
  const understudyArgs = end === -1 ? argv : argv.slice(0, end);
  const flagIndex = understudyArgs.indexOf(flag);
  return (
    understudyArgs.find(arg => arg.startsWith(`${flag}=`))?.slice(flag.length + 1) ??
    (flagIndex === -1 ? null : (understudyArgs[flagIndex + 1] ?? null))
  );
}

/** Commands that do not operate on a cluster directory. */
const COMMANDS_WITHOUT_DATA_FLAG = /^(init|cluster list|member|proxy|machine(?! move)|config (example|completion))\b/;
/** The other commands that do not take --url, because they need the cluster's files or a member's own API. */
const LOCAL_COMMANDS =
  /^(up|down|destroy|logs|restore|fork|cluster finish-import|replica rebuild|backup (list|verify|delete|extract))\b/;

/**
 * Formats a command as the user types it: `status --watch` becomes `npx pg-understudy status --data ./west --watch`.
 */
export function formatCommand({ program, dataDirectory, url, ca }: CliInvocation, command: string): string {
  const values = url && !LOCAL_COMMANDS.test(command) ? { url, ca } : { data: dataDirectory };
  const flags = Object.entries(values).flatMap(([flag, value]) => (value ? [`--${flag} ${quoteForShell(value)}`] : []));
  if (flags.length === 0 || COMMANDS_WITHOUT_DATA_FLAG.test(command) || /--(data|url|help)\b/.test(command))
    return `${program} ${command}`;
  const [, name = '', rest = ''] = /^((?:[a-z][a-z-]*(?: |$))+)(.*)$/s.exec(command) ?? [];
  return `${program} ${[name.trim(), ...flags, rest].filter(part => part !== '').join(' ')}`;
}

/** Applies `formatCommand` to every `understudy …` command that appears in backticks in the text. */
export function rewriteCommandHints(invocation: CliInvocation, text: string): string {
  return text.replace(
    /`understudy ([a-z][^`]*)`/g,
    (_, command: string) => `\`${formatCommand(invocation, command)}\``,
  );
}
