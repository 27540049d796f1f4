// Compares an existing server (the "source") with the installation that is to run its data, and lists what would be
// unreadable, wrong or different. Commands show the results before they copy or change anything.

import { isManagedSetting, type PostgresSettings } from '../cluster/postgres-settings.ts';
import {
  blockingResult,
  type CheckResult,
  formatNameList,
  informationalResult,
  sortBySeverity,
  warningResult,
} from './check-result.ts';
import {
  COMPRESSION_SETTINGS,
  isInheritedSetting,
  listPreloadedLibraries,
  listRequiredSettings,
  preloadsPgCron,
  SUBSCRIBER_LIBRARIES,
  selectInheritedSettings,
} from './inherited-settings.ts';
import type { DatabaseContents, InstallationSupport, ServerContents } from './server-contents.ts';

export interface ServerComparisonInputs {
  readonly source: ServerContents;
  readonly installation: InstallationSupport;
  /** The settings under `postgres:`, which override the source's. */
  readonly operatorSettings: PostgresSettings;
  /**
   * A logical copy compresses values and builds indexes again. The other methods use the source's files. For a
   * standby cluster and in a major upgrade, the roles and the configuration stay as they are.
   */
  readonly method: 'physical-copy' | 'logical-copy' | 'standby-cluster' | 'major-upgrade';
}

const USE_OTHER_PROGRAMS = 'choose another installation (--provider, --bin-dir)';

/** Returns the differences, most severe first. Level `stop` means that data would be unreadable or results wrong. */
export function compareServerWithInstallation(inputs: ServerComparisonInputs): readonly CheckResult[] {
  return sortBySeverity([
    ...checkCompression(inputs),
    ...checkExtensionsAndLibraries(inputs),
    ...checkDictionaries(inputs),
    ...(inputs.method === 'logical-copy' || inputs.method === 'major-upgrade' ? checkColumnOptions(inputs) : []),
    ...checkCollations(inputs),
    ...checkRejectedSettings(inputs),
    ...(inputs.method === 'physical-copy' || inputs.method === 'logical-copy' ? checkCopy(inputs) : []),
    ...checkRolesAndVisibility(inputs),
  ]);
}

function resultIfAny(names: readonly string[], createResult: (list: string) => CheckResult): readonly CheckResult[] {
  return names.length === 0 ? [] : [createResult(formatNameList([...new Set(names)]))];
}

/** Collects names from all databases, each followed by the name of its database. */
function collect(
  { databases }: ServerContents,
  select: (database: DatabaseContents) => readonly string[],
): readonly string[] {
  return databases.flatMap(database => select(database).map(name => `${name} (database ${database.name})`));
}

function checkCompression({ source, installation, method }: ServerComparisonInputs): readonly CheckResult[] {
  if (installation.hasLz4) return [];
  const lz4Objects = collect(source, database => database.lz4Objects);
  const lack = 'The installation here lacks lz4';
  if (method === 'logical-copy')
    return resultIfAny(lz4Objects, list => informationalResult(`${lack}, so pglz compresses ${list}.`));
  return [
    ...resultIfAny(lz4Objects, list =>
      blockingResult(`${lack}, and cannot read ${list}.`, `To keep the files, ${USE_OTHER_PROGRAMS}.`),
    ),
    ...resultIfAny(
      collect(source, database => database.unsearchedTables),
      list =>
        warningResult(
          `${lack}. The role may not read these tables, or would run other roles' functions by that, so it is unknown whether lz4 was once used for them: ${list}.`,
          `Grant it pg_read_all_data, or ${USE_OTHER_PROGRAMS}.`,
        ),
    ),
  ];
}

function checkExtensionsAndLibraries(inputs: ServerComparisonInputs): readonly CheckResult[] {
  const { source, installation, operatorSettings, method } = inputs;
  const isMissing = (library: string): boolean => installation.missingLibraries.includes(library);
  const lack = 'The installation here lacks';
  const extensions = collect(source, database =>
    database.extensions.filter(name => installation.missingExtensions.includes(name)),
  );
  // A logical copy runs CREATE EXTENSION, and the installed version may have another library.
  const checksExtensionLibraries = method !== 'logical-copy' && extensions.length === 0;
  const libraries = collect(source, database =>
    database.libraries
      .filter(({ path, belongsToExtension }) => isMissing(path) && (checksExtensionLibraries || !belongsToExtension))
      .map(({ path }) => path),
  );
  const preloaded = listPreloadedLibraries(listRequiredSettings(source, operatorSettings)).filter(isMissing);
  return [
    ...resultIfAny(extensions, list =>
      blockingResult(
        `${lack} the extension ${list}.`,
        `Install it on every machine, drop it on the server, or ${USE_OTHER_PROGRAMS}.`,
      ),
    ),
    ...resultIfAny(libraries, list =>
      blockingResult(
        `${lack} the library ${list}.`,
        `Install it on every machine, drop its functions, or ${USE_OTHER_PROGRAMS}.`,
      ),
    ),
    ...resultIfAny(preloaded, list =>
      blockingResult(
        `${lack} the preloaded library ${list}.`,
        'Install it on every machine, or set the list of preloaded libraries without it under `postgres:`.',
      ),
    ),
  ];
}

function checkDictionaries({ installation }: ServerComparisonInputs): readonly CheckResult[] {
  return resultIfAny(
    installation.unusableDictionaries.map(({ name, reason }) => `${name} (${reason})`),
    list =>
      blockingResult(
        `These text search dictionaries do not work here: ${list}.`,
        `Copy their files from the server, or ${USE_OTHER_PROGRAMS}.`,
      ),
  );
}

function checkColumnOptions({ installation }: ServerComparisonInputs): readonly CheckResult[] {
  return resultIfAny(installation.unknownColumnOptions, list =>
    blockingResult(
      `Its tables have the column option ${list}, which the installation here would reject in a dump.`,
      `Install a later minor release, or ${USE_OTHER_PROGRAMS}.`,
    ),
  );
}

/** An index that was built with another version of a collation misses rows, without an error. */
function checkCollations({ source, installation, method }: ServerComparisonInputs): readonly CheckResult[] {
  const missing = [...installation.missingLibcLocales];
  const reordered: string[] = [];
  const invalidated: string[] = [];
  const outdated: string[] = [];
  for (const database of source.databases)
    for (const { provider, locale, recordedVersion, actualVersion, dependents } of database.collations) {
      const here = installation.collations.find(other => other.provider === provider && other.locale === locale);
      if (!here) {
        missing.push(provider === 'icu' ? `${locale} (ICU)` : locale);
        continue;
      }
      const usesOldOrder = method !== 'logical-copy' && (dependents.length > 0 || database.connectionError !== null);
      const describe = (version: string | null): string => {
        const objects = usesOldOrder && dependents.length > 0 ? `, used by ${formatNameList(dependents)}` : '';
        return `${provider} ${locale} in database ${database.name} (version ${version ?? 'unknown'}, here ${here.version ?? 'unknown'}${objects})`;
      };
      if (here.version !== actualVersion) (usesOldOrder ? invalidated : reordered).push(describe(actualVersion));
      else if (usesOldOrder && recordedVersion !== null && recordedVersion !== here.version)
        outdated.push(describe(recordedVersion));
    }
  return [
    ...resultIfAny(missing, list =>
      blockingResult(
        `It uses the locale ${list}, which is missing here.`,
        'Install it on every machine (on Debian: the package locales, or locales-all).',
      ),
    ),
    ...resultIfAny(invalidated, list =>
      blockingResult(
        `Indexes would miss rows, because a collation has another version here: ${list}.`,
        `To keep the files, ${USE_OTHER_PROGRAMS} or operating system release.`,
      ),
    ),
    ...resultIfAny(outdated, list =>
      blockingResult(
        `Indexes may miss rows, because they were built with another version of a collation: ${list}.`,
        'On the primary, run REINDEX, and then ALTER COLLATION … REFRESH VERSION or ALTER DATABASE … REFRESH COLLATION VERSION. All machines need the same release of the operating system.',
      ),
    ),
    ...resultIfAny(reordered, list =>
      warningResult(`Text may sort differently, because a collation has another version here: ${list}.`),
    ),
  ];
}

function checkRejectedSettings({ source, installation, method }: ServerComparisonInputs): readonly CheckResult[] {
  return installation.rejectedSettings.flatMap(({ name, value, reason }) => {
    const isScoped = source.scopedSettings.some(other => other.name === name && other.value === value);
    const isCompression = COMPRESSION_SETTINGS.includes(name);
    if (isCompression && !isScoped && method === 'logical-copy') return [];
    const alternative = isScoped
      ? 'reset it with ALTER ROLE or ALTER DATABASE'
      : isCompression
        ? 'change it on the server'
        : 'choose another value under `postgres:`';
    return blockingResult(
      `The installation here does not accept its setting ${name} = '${value}': ${reason}.`,
      `Either ${alternative}, or ${USE_OTHER_PROGRAMS}.`,
    );
  });
}

/** Settings whose loss no client notices, or that identify one server. */
const UNREPORTED_SETTINGS =
  /^(cluster_name|stats_temp_directory|recovery_target|log_|syslog_|ssl_|unix_socket_|dynamic_shared_memory_type$|autovacuum_worker_slots$)/;

function checkCopy({ source, operatorSettings }: ServerComparisonInputs): readonly CheckResult[] {
  const settings = Object.entries(source.settings).filter(([name]) => !(name in operatorSettings));
  const inheritedSettings = selectInheritedSettings(Object.fromEntries(settings));
  const inherited = Object.keys(inheritedSettings);
  const dropped = settings
    .filter(([, setting]) => setting.source === 'configured')
    .map(([name]) => name)
    .filter(name => !isInheritedSetting(name) && !isManagedSetting(name) && !UNREPORTED_SETTINGS.test(name));
  const hidden = settings
    .filter(([name, setting]) => setting.source === 'hidden' && isInheritedSetting(name))
    .map(([name]) => name);
  const unreadable = [
    ...hidden,
    ...('shared_preload_libraries' in source.settings ? [] : ['shared_preload_libraries']),
    ...(source.isSuperuser ? [] : ['custom settings such as app.name']),
  ];
  const setThem = 'Set those that you need under `postgres:`.';
  return [
    ...(inherited.length > 0 ? [informationalResult(`These settings are copied: ${inherited.join(', ')}.`)] : []),
    ...(dropped.length > 0 ? [informationalResult(`These are not copied: ${dropped.join(', ')}.`, setThem)] : []),
    ...resultIfAny(unreadable, list =>
      warningResult(`The role cannot read these settings of the server, so they are not copied: ${list}.`, setThem),
    ),
    ...(preloadsPgCron(source.settings['shared_preload_libraries']?.value) &&
    !('cron.max_running_jobs' in operatorSettings)
      ? [
          warningResult(
            'pg_cron starts no jobs in the copy, because they would run twice on the old server.',
            "When that server is stopped, set nodename = '' and the primary's nodeport in cron.job, and then cron.max_running_jobs under `postgres:`.",
          ),
        ]
      : []),
    ...resultIfAny(
      SUBSCRIBER_LIBRARIES.exec(inheritedSettings['shared_preload_libraries'] ?? '')?.slice(1) ?? [],
      name =>
        warningResult(
          `The copy does not preload ${name}, whose workers would take changes that are meant for the old server.`,
          'When that server is stopped, set shared_preload_libraries under `postgres:`.',
        ),
    ),
    ...resultIfAny(source.logicalSlots, list =>
      warningResult(`Logical replication slots are not copied: ${list}.`, 'Their consumers need new slots.'),
    ),
    ...resultIfAny(source.walLocation === null ? [] : [source.walLocation], location =>
      informationalResult(`pg_wal is a link to ${location}. The copy has its WAL in its data directory.`),
    ),
  ];
}

function checkRolesAndVisibility({ source, method }: ServerComparisonInputs): readonly CheckResult[] {
  const keepsAccess = method === 'standby-cluster' || method === 'major-upgrade';
  return [
    ...resultIfAny(keepsAccess ? [] : source.md5Roles, list =>
      warningResult(
        `Roles with MD5 passwords cannot log in to the copy: ${list}.`,
        `Reset their passwords with password_encryption = 'scram-sha-256', or admit them with the method md5 (\`understudy config access set\`).`,
      ),
    ),
    ...resultIfAny(
      source.databases.filter(({ connectionError }) => connectionError !== null).map(({ name }) => name),
      list =>
        warningResult(
          `The role cannot connect to the database ${list}, so its extensions, collations, compression and unlogged tables cannot be checked beforehand.`,
          'Allow the connection in pg_hba.conf, and with GRANT CONNECT.',
        ),
    ),
  ];
}
