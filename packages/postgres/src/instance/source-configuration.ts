// Reads the access rules and the settings that change answers from a server of a standby cluster's source.

import {
  type PostgresSettings,
  type SourceConfiguration,
  UnderstudyError,
  validateClusterSetting,
} from '@understudy/core/cluster';
import { type Endpoint, withConnection } from '../client/connection.ts';
import {
  affectsResults,
  type CurrentSetting,
  digestResultSettings,
  MAY_AFFECT_RESULTS_SQL,
  readCurrentSettings,
  readVisibleResultSettings,
} from '../config/current-settings.ts';
import { withoutManagedBlock } from '../config/managed-block.ts';
import { digestOtherLines, findOriginalRules, withoutAccessBlock } from '../config/member-hba.ts';
import { parseAccessRules } from '../config/parse-access-rules.ts';
import { renderHba } from '../config/settings-files.ts';
import type { ServerSpec } from '../config/spec.ts';
import { validateSettings } from '../config/validate.ts';
import { preferSuperuser } from './standby-source.ts';

const OPTIONS = { timeoutMs: 5000 };
const HBA_SQL =
  "SELECT pg_catalog.encode(pg_catalog.pg_read_binary_file(pg_catalog.current_setting('hba_file')), 'hex') AS hba";

/** `streaming` has the replication login, which sees only some settings. Throws connection errors. */
export async function readSourceConfiguration(spec: ServerSpec, streaming: Endpoint): Promise<SourceConfiguration> {
  const complete = await withConnection(preferSuperuser(streaming, spec.credentials), OPTIONS, async connection => {
    const role = await connection.queryRow('SHOW is_superuser');
    if (role['is_superuser'] !== 'on') return null;
    const file = await connection.queryRow<'hba'>(HBA_SQL);
    const hba = Buffer.from(file.hba, 'hex').toString();
    return { hba, settings: await readCurrentSettings(connection, MAY_AFFECT_RESULTS_SQL) };
  });
  const settings =
    complete?.settings ??
    (await withConnection({ ...streaming, keepsSessionDefaults: true }, OPTIONS, readVisibleResultSettings));
  return {
    ...(complete ? extractAccessRules(complete.hba) : { accessProblem: 'no superuser can log in there to read them' }),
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

/** Returns the rules that admit no more clients than a server with this pg_hba.conf, or why there are none. Pure. */
export function extractAccessRules(hba: string): Pick<SourceConfiguration, 'accessRules' | 'accessProblem'> {
  const original = findOriginalRules(hba);
  if (original === null) {
    if (withoutAccessBlock(hba) !== hba) return { accessProblem: 'it runs an older version of Understudy' };
    const defaults = [renderHba('password'), renderHba('certificate')];
    if (defaults.map(digestOtherLines).includes(digestOtherLines(hba))) return { accessRules: null };
  }
  const ownLines = withoutManagedBlock(hba);
  // A router has no Unix socket, and always asks for a password.
  const accessRules =
    original ??
    ownLines
      .replace(/^[ \t]*(#|local\s).*/gm, '')
      .replace(/(?<=\s)(trust|password)(?=[ \t]*(#.*)?$)/gm, 'scram-sha-256');
  try {
    const rules = parseAccessRules(accessRules);
    // A member sees the router's address, whereas access rules apply to the client's.
    if (original === null && ownLines !== hba && rules.some(({ address }) => address !== 'all'))
      return { accessProblem: 'its pg_hba.conf was edited by hand' };
    return { accessRules: original ?? accessRules.replace(/^\s*\n/gm, '') };
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return { accessProblem: `a router cannot enforce its pg_hba.conf (${error.details['why']})` };
  }
}
