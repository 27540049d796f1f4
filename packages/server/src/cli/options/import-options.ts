// The options that only the import of a running server has.

import { resolve } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { isConnectionUrl } from '@understudy/core/routing';
import { errnoOf } from '@understudy/os';
import { readFile } from '@understudy/os/fs';

export interface ImportCliOptions {
  readonly from?: string;
  /** Keep replicating the server's changes until `understudy cluster finish-import` is run. */
  readonly follow?: boolean;
  /** A file, or `none`. */
  readonly accessRules?: string;
  readonly trustOwners?: boolean;
}

/** Throws `bad-option` if such an option is given without a server to import. */
export function requireServerForImportOptions(options: ImportCliOptions, command: string): void {
  const { from = '', follow, accessRules, trustOwners } = options;
  const option = (follow && '--follow') || (trustOwners && '--trust-owners') || (accessRules && '--access-rules');
  if (option && !isConnectionUrl(from))
    throw new UnderstudyError('bad-option', { option, why: 'needs --from with the URL of a running server', command });
}

/** Returns the rules of `--access-rules`: an empty text for `none`, or null if absent. Throws `bad-option`. */
export async function readAccessRulesOption(
  value: string | undefined,
  cwd: string,
  command: string,
): Promise<string | null> {
  if (value === undefined) return null;
  if (value === 'none') return '';
  const refuse = (why: string): never => {
    throw new UnderstudyError('bad-option', { option: '--access-rules', why: `${value} ${why}`, command });
  };
  const text = await readFile(resolve(cwd, value), 'utf8').catch(error => refuse(`cannot be read (${errnoOf(error)})`));
  // A file that a failed command has left empty must not admit everybody.
  return text || refuse('is empty. Write `none` for a cluster without rules');
}
