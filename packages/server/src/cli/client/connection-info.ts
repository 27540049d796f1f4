// Prints the instructions for connecting to a cluster. The `up`, `cluster finish-import` and `restore` commands show
// them when the cluster is ready.

import { removeUrlPassword } from '../../api/redact.ts';
import type { StatusDocument } from '../../api/types.ts';
import type { CommandContext } from '../context/command-context.ts';
import { formatCommand } from '../context/command-hints.ts';
import type { ApiClient } from './api-client.ts';

export interface ConnectionInstructions {
  readonly status: StatusDocument;
  /** The router's connection string, including the password. */
  readonly url: string;
  readonly token: string;
  /** A foreground cluster is stopped with Ctrl-C, a detached one with `understudy down`. */
  readonly mode: 'foreground' | 'detached';
}

/** Prints the connection instructions to stdout. If `json` is set, prints the status document instead. */
export function printConnectionInstructions(
  instructions: ConnectionInstructions,
  context: CommandContext,
  json: boolean,
): void {
  const { terminal } = context;
  terminal.out(
    json ? `${JSON.stringify(instructions.status, null, 2)}\n` : formatConnectionInstructions(instructions, context),
  );
}

/**
 * Formats the instructions. The password and the token are included only if stdout is a terminal, because redirected
 * output may end up in a log.
 */
function formatConnectionInstructions(
  { status, url, token, mode }: ConnectionInstructions,
  { terminal, invocation }: CommandContext,
): string {
  const command = (text: string): string => formatCommand(invocation, text);
  const { bold, dim, green } = terminal.outColors;
  const displayedUrl = terminal.outIsTty ? url : removeUrlPassword(url);
  const dashboard = terminal.outIsTty ? `${status.endpoints.http}/#token=${token}` : status.endpoints.http;
  const stopHint = mode === 'foreground' ? 'Ctrl-C' : command('down');
  return `${[
    `${green('●')} ${status.summary}`,
    '',
    `  connect    ${bold(displayedUrl)}${terminal.outIsTty ? '' : dim(`   (with the password: ${command('url')})`)}`,
    `  dashboard  ${dashboard}`,
    `  try it     ${command('psql -- -c "select 1" -c "show understudy.last_route"')}`,
    `  watch it   ${command('status --watch')}`,
    `  stop it    ${stopHint}`,
  ].join('\n')}\n`;
}

/** Fetches the status and the connection string from a running cluster. */
export async function fetchConnectionInstructions(
  client: ApiClient,
  token: string,
  mode: ConnectionInstructions['mode'],
): Promise<ConnectionInstructions> {
  const [status, url] = await Promise.all([client.status(), client.connectionUrl('router')]);
  return { status, url, token, mode };
}
