// Builds the settings and the context of the `member` and `proxy` services from the command line.

import { UnderstudyError } from '@understudy/core/cluster';
import { writeOutputInBackground } from '../../log/background-writer.ts';
import { loadServiceSettings, type ServiceSettings } from '../../settings/service.ts';
import { type ServiceContext } from '../../supervisor/member-service.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { createTerminalLog } from '../output/terminal-log.ts';
import { packageVersion } from '../package-version.ts';

/** The default port of a proxy's API leaves the usual one to a member on the same machine. */
const PROXY_HTTP_PORT = 8018;

export interface ServiceOptions extends CommonCliOptions {
  readonly config?: string;
}

/** Loads the file named by --config or UNDERSTUDY_CONFIG. Throws `bad-usage`, `bad-config` or `unknown-key`. */
export async function loadServiceConfig(
  context: CommandContext,
  options: ServiceOptions,
  command: 'member' | 'proxy' | 'restore' | 'fork' | 'backup extract',
): Promise<ServiceSettings> {
  const file = options.config ?? context.env['UNDERSTUDY_CONFIG'];
  if (!file)
    throw new UnderstudyError('bad-usage', {
      why: 'A configuration file is missing',
      help: `understudy ${command} --help`,
    });
  const config = await loadServiceSettings(context.cwd, file, context.env);
  if (command !== 'proxy' || config.sources.has('httpPort')) return config;
  return { ...config, settings: { ...config.settings, httpPort: PROXY_HTTP_PORT } };
}

/** Creates the context of a service, which logs to stderr and stops on SIGINT or SIGTERM. */
export function createServiceContext(
  context: CommandContext,
  { settings, name }: Pick<ServiceSettings, 'settings' | 'name'>,
  role: 'member' | 'proxy',
): ServiceContext {
  writeOutputInBackground();
  const log = createTerminalLog(context.terminal, {
    level: settings.logLevel,
    format: settings.logFormat,
    name: `${role} ${name}`,
  });
  return { version: packageVersion(), stopSignal: context.trapInterrupts(), log, info: message => log.info(message) };
}
