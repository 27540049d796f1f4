// PHP's built-in web server, for the stacks that are written in PHP.

import type { Command, Site } from '../stack.ts';

export const PHP_PACKAGES: readonly string[] = ['php-cli', 'php-pgsql'];

/** `args` name a script that handles all requests, or a document root. */
export function phpServer({ httpPort }: Site, ...args: string[]): Command {
  return {
    argv: ['php', '-d', 'opcache.enable_cli=1', '-S', `127.0.0.1:${httpPort}`, ...args],
    env: { PHP_CLI_SERVER_WORKERS: '4' },
  };
}
