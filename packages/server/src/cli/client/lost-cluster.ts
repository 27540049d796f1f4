// Leads from a missing cluster to its archive.

import { UnderstudyError } from '@understudy/core/cluster';
import {
  describeHowToRestore,
  findOtherArchiveOwner,
  getMemberForm,
  resolveArchiveSpec,
} from '../../provision/archive-config.ts';
import { loadCommandSettings } from '../../settings/load.ts';
import { loadServiceSettings } from '../../settings/service.ts';
import type { CommandContext } from '../context/command-context.ts';

/**
 * Takes the error `no-cluster`, and returns `cluster-lost` instead if the configuration names an archive that exists,
 * or `archive-key` if its key does not fit. `memberFile` is the value of --config.
 */
export async function explainMissingCluster(
  error: UnderstudyError,
  context: CommandContext,
  memberFile: string | null,
): Promise<UnderstudyError> {
  const file = memberFile ?? context.env['UNDERSTUDY_CONFIG'];
  const member = file ? await loadServiceSettings(context.cwd, file, context.env).catch(() => null) : null;
  const config = member ?? (await loadCommandSettings(context, 'up').catch(() => null));
  const archive = config ? resolveArchiveSpec(undefined, config.settings) : undefined;
  const owner = await findOtherArchiveOwner(archive).catch((keyError: UnderstudyError) => keyError);
  if (typeof owner !== 'string') return owner ?? error;
  const how = describeHowToRestore(archive!.to!, member ? getMemberForm(member) : 'one-machine');
  const details = { path: String(error.details['path']), archive: archive!.to!, owner, how };
  return new UnderstudyError('cluster-lost', details, { cause: error });
}
