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
  const owner = await findOtherArchiveOwner(archive).catch((failure: UnderstudyError) => failure);
  if (owner === null || (typeof owner !== 'string' && owner.code !== 'archive-key')) return error;
  const how = describeHowToRestore(archive!.to!, member ? getMemberForm(member) : 'one-machine');
  const [path, address] = [String(error.details['path']), archive!.to!];
  if (typeof owner === 'string')
    return new UnderstudyError('cluster-lost', { path, archive: address, owner, how }, { cause: error });
  const why = `${owner.details['why']}. There is no cluster in ${path}. To restore one with the right key, ${how}`;
  return new UnderstudyError('archive-key', { path: address, why }, { cause: error });
}
