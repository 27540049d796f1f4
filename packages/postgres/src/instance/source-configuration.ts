// Reads the access rules and the settings that change answers from a server of a standby cluster's source.

import { type PostgresSettings, type SourceConfiguration, validateClusterSetting } from '@understudy/core/cluster';
import { type Endpoint, withConnection } from '../client/connection.ts';
import {
  affectsResults,
  type CurrentSetting,
  digestResultSettings,
  MAY_AFFECT_RESULTS_SQL,
  readCurrentSettings,
  readVisibleResultSettings,
} from '../config/current-settings.ts';
import type { ServerSpec } from '../config/spec.ts';
import { validateSettings } from '../config/validate.ts';
import { readSourceAccessRules } from './source-access-rules.ts';
import { preferSuperuser } from './standby-source.ts';

const OPTIONS = { timeoutMs: 5000 };

/** `streaming` has the replication login, which sees only some settings. Throws connection errors. */
export async function readSourceConfiguration(spec: ServerSpec, streaming: Endpoint): Promise<SourceConfiguration> {
  const complete = await withConnection(preferSuperuser(streaming, spec.credentials), OPTIONS, async connection => {
    const role = await connection.queryRow('SHOW is_superuser');
    if (role['is_superuser'] !== 'on') return null;
    const access = await readSourceAccessRules(connection);
    return { access, settings: await readCurrentSettings(connection, MAY_AFFECT_RESULTS_SQL) };
  });
  const settings =
    complete?.settings ??
    (await withConnection({ ...streaming, keepsSessionDefaults: true }, OPTIONS, readVisibleResultSettings));
  return {
    ...(complete?.access ?? { accessProblem: 'no superuser can log in there to read them' }),
    settings: await selectUsableSettings(spec, settings),
    resultSettings: digestResultSettings(settings),
    isPartial: complete === null,
  };
}

/** A value that these programs reject, such as a missing locale, would keep the members from starting. */
async function selectUsableSettings(
  { provider, account }: ServerSpec,
  settings: readonly CurrentSetting[],
): Promise<PostgresSettings> {
  const entries = settings
    .filter(each => affectsResults(each) && validateClusterSetting(each.name, each.value) === null)
    .filter(({ name, source }) => !name.includes('.') || (source !== 'default' && !name.startsWith('understudy.')))
    .map(({ name, value }) => [name, value] as const);
  const usable = Object.fromEntries(entries);
  // Custom settings may be secret, and the check puts its values on a command line.
  const builtIn = entries.filter(([name]) => !name.includes('.'));
  if ((await validateSettings(provider, account, Object.fromEntries(builtIn))) === null) return usable;
  for (const [name, value] of builtIn)
    if ((await validateSettings(provider, account, { [name]: value })) !== null) delete usable[name];
  return usable;
}
