// The flags of `understudy up`, and their mapping to settings.

import { type LoadedSettings, loadSettings, pickSettingFlags } from '../../settings/load.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import { withDockerVariables } from './docker-variables.ts';
import type { ImportCliOptions } from './import-options.ts';

/** Of the settings' flags, only those that a command reads itself are listed; see `pickSettingFlags`. */
export interface UpOptions
  extends CommonCliOptions,
    ImportCliOptions,
    Partial<Record<'password' | 'binDir' | 'port' | 'httpPort' | 'replicas', string>> {
  readonly config?: string;
  /**
   * Where to copy the initial data from: the URL of a running server, or the location of an archive. For an archive,
   * `at` is the recovery target.
   */
  readonly from?: string;
  readonly fromPlain?: boolean;
  readonly at?: string;
  readonly backup?: string;
  /** Set by `understudy fork`: the PostgreSQL data directory whose configuration the new cluster takes over. */
  readonly forkOf?: string;
  readonly claimArchive?: boolean;
  readonly detach?: boolean;
  /** Set by `understudy run` for an existing cluster, whose user has seen the warning of an older release. */
  readonly hidesReleaseCheck?: boolean;
  /** True if this process was started by `up --detach` and reports its progress over IPC. */
  readonly background?: boolean;
  /** Set by the testing API, whose cluster ends with its test process. */
  readonly temporary?: boolean;
}

export async function loadUpSettings(context: CommandContext, options: UpOptions): Promise<LoadedSettings> {
  const loaded = await loadSettings({
    flags: pickSettingFlags(options),
    env: await withDockerVariables(context),
    cwd: context.cwd,
    command: 'up',
    configPath: options.config ?? null,
  });
  // A fork may read the original's file, and its alarms would pass for the original's.
  return options.forkOf ? { ...loaded, settings: { ...loaded.settings, notify: { url: null } } } : loaded;
}
