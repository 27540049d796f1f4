// `understudy machine leave`: removes this machine from its cluster.

import { join } from 'node:path';
import type { ExitCode } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import { existsSync } from '@understudy/os/fs';
import { clusterPaths, memberDirectory } from '../../../cluster-dir/paths.ts';
import { formatHostPort } from '../../../cluster-dir/ports.ts';
import { readSecrets } from '../../../cluster-dir/secrets.ts';
import type { MachineConfig } from '../../../machine/files.ts';
import { planMachineLeave, type RemoveMemberCallback } from '../../../machine/leave.ts';
import { loadServiceSettings } from '../../../settings/service.ts';
import { ApiClient } from '../../client/api-client.ts';
import { requireConfirmation, warnOfLastOldData } from '../../client/run-operation.ts';
import type { CommandContext } from '../../context/command-context.ts';
import { loadMachineConfig, type MachineCommandOptions, runMachineSetupSteps } from './steps.ts';

const OPERATION_TIMEOUT_MS = 60_000;

export async function run(context: CommandContext, options: MachineCommandOptions): Promise<ExitCode> {
  const machine = await loadMachineConfig(context, options);
  const steps = await planMachineLeave(machine, await planMemberRemoval(context, options, machine));
  if (steps.length > 0)
    await requireConfirmation(
      context,
      options,
      '`understudy machine leave`',
      'This machine leaves its cluster, and its data is deleted. Go on?',
    );
  return await runMachineSetupSteps(context, options, steps);
}

/**
 * Returns a callback that removes this machine's member from the cluster, after a switchover if the member is the
 * primary. The callback prefers the API of another running member, because the local member's service exits during the
 * removal. Returns null if the machine has no member, or if the member was already removed.
 */
async function planMemberRemoval(
  context: CommandContext,
  options: MachineCommandOptions,
  { directory, components, credentials }: MachineConfig,
): Promise<RemoveMemberCallback | null> {
  if (!components.includes('member')) return null;
  const { name, secretsPath, settings } = await loadServiceSettings(
    directory,
    join(directory, 'member.yaml'),
    context.env,
  );
  const { token } = await readSecrets(secretsPath);
  const apiAt = (host: string): ApiClient => {
    const isPlain =
      settings.httpTls === 'off' && (settings.httpAllowPlain || host === settings.host || isLoopback(host));
    const url = `${isPlain ? 'http' : 'https'}://${formatHostPort(host, settings.httpPort)}`;
    return new ApiClient(url, token, credentials.tls!.ca);
  };
  // Removing a member deletes its directory. If the directory is missing, the member was already removed, and its API
  // can no longer be queried.
  if (!existsSync(memberDirectory(clusterPaths(settings.data), name))) return null;
  const { members } = await apiAt(settings.host).status();
  if (!members.some(({ id }) => id === name)) return null;
  await warnOfLastOldData(context, options, apiAt(settings.host), { command: 'machine leave', member: name });
  const otherMember = members.find(({ id, state }) => id !== name && state === 'running');
  return async () => {
    const api = apiAt(otherMember?.host ?? settings.host);
    if ((await api.status()).primary === name)
      await api.performOperation('POST', '/switchover', {}, OPERATION_TIMEOUT_MS);
    await api.performOperation('DELETE', `/replicas/${encodeURIComponent(name)}`, {}, OPERATION_TIMEOUT_MS);
  };
}
