// `understudy member`: runs one member of a multi-machine cluster until it is stopped.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { explainDeniedAccess } from '@understudy/os';
import { type ServiceSettings } from '../../settings/service.ts';
import { runMemberService } from '../../supervisor/run-member.ts';
import type { CommandContext } from '../context/command-context.ts';
import { createServiceContext, loadServiceConfig, type ServiceOptions } from '../options/service.ts';

export async function run(context: CommandContext, options: ServiceOptions): Promise<ExitCode> {
  const reloadSettings = (): Promise<ServiceSettings> => loadServiceConfig(context, options, 'member');
  const settings = await reloadSettings();
  await runMemberService(settings, createServiceContext(context, settings, 'member'), reloadSettings).catch(
    (error: Error) => {
      throw explainDeniedAccess(error, settings.settings.data);
    },
  );
  return EXIT_CODES.ok;
}
