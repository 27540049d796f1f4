// Tells the user when `user`, `password`, `database` and `init` have no effect on an existing cluster or a copy.

import { toFlagName, UnderstudyError } from '@understudy/core/cluster';
import { existsSync } from '@understudy/os/fs';
import type { ClusterPaths } from '../../cluster-dir/paths.ts';
import { readSecrets, selectApplicationLogin } from '../../cluster-dir/secrets.ts';
import type { DataOrigin } from '../../provision/origin.ts';
import { type LoadedSettings } from '../../settings/load.ts';
import type { CommandContext } from '../context/command-context.ts';
import { IGNORED_DOCKER_VARIABLES } from '../options/docker-variables.ts';

const LOGIN_KEYS = ['user', 'password', 'database'] as const;

/**
 * Returns the sentences to print. Throws `bad-option` if one of the flags has no effect on data from elsewhere
 * (`origin`, or a standby cluster).
 */
export async function listInitialDatabaseNotices(
  { settings, sources }: LoadedSettings,
  paths: ClusterPaths,
  origin: DataOrigin | null,
  env: CommandContext['env'],
): Promise<readonly string[]> {
  if (existsSync(paths.state)) {
    const given = LOGIN_KEYS.filter(key => settings[key] !== null);
    const login = given.length === 0 ? null : selectApplicationLogin(await readSecrets(paths.secrets));
    const differing = given.filter(key => settings[key] !== login?.[key]);
    return [
      ...differing.map(key => `The cluster exists and keeps its ${key}: the given one applies only to a new cluster.`),
      ...(settings.init === null ? [] : [`The cluster exists, so the SQL in ${settings.init} is not run.`]),
    ];
  }
  if (origin === null && settings.standby.of === null)
    return IGNORED_DOCKER_VARIABLES.filter(name => env[name]).map(name => `${name} is not supported and is ignored.`);
  const keepsLogin = origin?.kind === 'archive' && settings.password !== null;
  const given = [...(keepsLogin ? [] : LOGIN_KEYS), 'init' as const].filter(key => settings[key] !== null);
  const flag = given.find(key => sources.get(key) === 'flag');
  const why = 'a copy has the roles and databases of its source';
  if (flag !== undefined) throw new UnderstudyError('bad-option', { option: toFlagName(flag), why, command: 'up' });
  return given.length === 0 ? [] : [`The settings ${given.join(', ')} are not used, because ${why}.`];
}
