// `understudy member`: runs one member of a multi-machine cluster until it is stopped.

import { EXIT_CODES, type ExitCode } from '@understudy/core/cluster';
import { runMember, type ServiceSettings } from '../../service/index.ts';
import type { CommandContext } from '../context.ts';
import { type ServiceOptions, createServiceContext, loadServiceConfig } from '../service-options.ts';

export async function run(context: CommandContext, options: ServiceOptions): Promise<ExitCode> {
  const load = (): ServiceSettings => loadServiceConfig(context, options, 'member');
  const settings = load();
  await runMember(settings, createServiceContext(context, settings, 'member'), load);
  return EXIT_CODES.ok;
}
