// `understudy url`: prints the connection string of the router or of a member.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { hasDefect, KNOWN_DEFECTS } from '@understudy/postgres/install';
import type { SqlTargetOptions } from '../client/api-client.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';

/**
 * Printed when the URL has no password because a DBA has changed the superuser's password. Understudy does not know the
 * new password. It does not need that password either, because it logs in with a role of its own.
 */
export const PASSWORD_CHANGED_NOTICE =
  'The password of this role was changed. Put the new one into the URL, PGPASSWORD or ~/.pgpass.\n';

export type UrlOptions = CommonCliOptions & SqlTargetOptions;

export async function run(context: CommandContext, options: UrlOptions): Promise<ExitCode> {
  const api = await connectToApi(context, options, 'url');
  const url = await api.connectionUrlOf(options, 'url');
  if (options.role === 'replica' || options.member !== undefined) {
    const { dumpOfReplica } = KNOWN_DEFECTS;
    const affected = (await api.status()).members.find(
      ({ id, role, version }) =>
        role !== 'primary' && id === (options.member ?? id) && version && hasDefect(dumpOfReplica, version),
    );
    if (affected) context.terminal.err(`On PostgreSQL ${affected.version}, ${dumpOfReplica.effect}.\n`);
  }
  if (new URL(url).password === '') context.terminal.err(PASSWORD_CHANGED_NOTICE);
  context.terminal.out(options.json ? `${JSON.stringify({ url })}\n` : `${url}\n`);
  return EXIT_CODES.ok;
}
