// Prepares the directory of a single-machine cluster before the supervisor starts: validates the settings, takes the
// lock, cleans up after crashes, and creates or loads the state and the secrets.

import { join } from 'node:path';
import type { RecoveryStopPoint } from '@understudy/archive';
import { estimateRestoreBytes } from '@understudy/archive';
import {
  type ClusterState,
  type PostgresSettings,
  parseArchiveAddress,
  type Settings,
  UnderstudyError,
  withSettingChanges,
} from '@understudy/core/cluster';
import { withFirstPrimary } from '@understudy/core/failover';
import { chownToAccount, type OsAccount, restrictPermissions } from '@understudy/os';
import { existsSync, readdirSync, readFileSync, rmSync } from '@understudy/os/fs';
import { DEFAULT_SETTINGS, hasLocale, type ServerSpec, validateSettings } from '@understudy/postgres/config';
import { findUnsupportedSettings, type UnsupportedSetting } from '@understudy/postgres/external';
import { memberPaths, readControlFile } from '@understudy/postgres/formats';
import type { PostgresProvider } from '@understudy/postgres/install';
import { removeMemberDirectory } from '@understudy/postgres/instance';
import { EmbeddedStore, writeFileDurably } from '@understudy/store';
import {
  ensureTraversableDirectory,
  hasClusterData,
  hasMemberDataDirectory,
  inspectClusterDirectory,
  requireDiskSpace,
  requireMatchingMajorVersion,
  writeDirectoryMarker,
} from '../cluster-dir/directory.ts';
import { removeImportCutoverFiles } from '../cluster-dir/import-cutover-file.ts';
import { type DirectoryLock, findLockHolderPid, lockDirectory } from '../cluster-dir/lock.ts';
import { createInitialState, createMemberSpec, durabilityFromSettings } from '../cluster-dir/members.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { describeTakenPort } from '../cluster-dir/ports.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import type { ClusterPorts } from '../cluster-dir/registry.ts';
import { clearRestartRequest } from '../cluster-dir/restart-request.ts';
import {
  type ClusterSecrets,
  createSecrets,
  generatePasswordsWithLogin,
  readSecrets,
  selectApplicationLogin,
} from '../cluster-dir/secrets.ts';
import { finishDataSwap, rollBackDataSwap } from '../cluster-dir/swap.ts';
import type { DeclaredFile } from '../declarations/file.ts';
import type { LoadedSettings } from '../settings/load.ts';
import { configureDurability } from '../settings/shared.ts';
import { assertArchiveNotOwnedByOtherCluster, describeHowToRestore, resolveArchiveSpec } from './archive-config.ts';
import {
  describeBinariesForMarker,
  type FoundInstallation,
  findOrInstallPostgres,
  type PostgresInstallation,
  withRecordedBinaries,
} from './binaries.ts';
import { requireSafeBinaries } from './binary-check.ts';
import { chooseClusterPorts, claimClusterPorts, withMemberPorts } from './cluster-ports.ts';
import { planImport } from './import-checks.ts';
import { abandonImport, findResumableCopy, releaseImportSlots, stopLeftoverImport } from './import-cleanup.ts';
import { recallImport } from './import-record.ts';
import { createInitialDatabase, listInitFiles, wantsInitialDatabase } from './initial-database.ts';
import {
  type DataOrigin,
  describeOmittedSettings,
  formatDataOrigin,
  type ResolvedDataOrigin,
  resolveDataOrigin,
  restoreFromOrigin,
} from './origin.ts';
import { removeStagedRestore } from './restore.ts';
import { withFirstAccessRules, withRestoredConfiguration } from './restored-configuration.ts';
import { restoreApplicationLogin } from './restored-login.ts';
import {
  initialStandbyClusterState,
  readStandbySourceAndSecrets,
  requireUsableStandbySource,
  resolveStandbySpec,
} from './standby-source.ts';
import { withoutUnsupportedSettings } from './upgrade/settings.ts';

/** A validated and locked cluster directory, with everything needed to run the cluster. */
export interface PreparedCluster {
  readonly paths: ClusterPaths;
  readonly lock: DirectoryLock;
  readonly store: EmbeddedStore;
  readonly secrets: ClusterSecrets;
  readonly provider: PostgresProvider;
  readonly account: OsAccount | null;
  readonly ports: { readonly router: number; readonly http: number };
  readonly isNewCluster: boolean;
  /** The entries of `postgres:` that were written for another major version, and must not reach the servers. */
  readonly omittedSettings: readonly UnsupportedSetting[];
  /** Where recovery ended, for a new cluster restored from an archive; otherwise null. */
  readonly recoveryOutcome: RecoveryStopPoint | null;
}

export interface PrepareClusterOptions {
  /** Where a new cluster's initial data comes from, or null for an empty cluster. */
  readonly origin: DataOrigin | null;
  readonly progress: ProgressListener;
  /** Aborts the import of a server, which may take hours. */
  readonly signal?: AbortSignal;
  /** True if the cluster is never started again after a crash of the machine. Its initial files are then not synced. */
  readonly isTemporary?: boolean | undefined;
  /** The roles and databases that a new, empty cluster gets. Null if there are none. */
  readonly declared?: DeclaredFile | null;
}

/**
 * Resumes an existing cluster or creates the files of a new one. For a new cluster, all checks run before the first
 * write, so invalid input changes nothing. An existing cluster's state is read only after the lock is taken, because
 * until then another supervisor could change the state. If `options.origin` names a server or an archive, the
 * first member's data is created from that origin. Throws UnderstudyError.
 */
export async function prepareNewOrExistingCluster(
  loadedSettings: LoadedSettings,
  directory: string,
  options: PrepareClusterOptions = { origin: null, progress: () => undefined },
): Promise<PreparedCluster> {
  const { origin } = options;
  const paths = clusterPaths(directory);
  if (origin !== null && (await hasClusterData(paths)))
    throw new UnderstudyError('restore-into-existing', { path: paths.root });
  if (origin === null && !existsSync(paths.state)) requireNoUnfinishedCopy(paths, loadedSettings.settings);
  const content = await inspectClusterDirectory(paths);
  const isNew = content.kind === 'new';
  const recalled =
    origin?.kind === 'server' ? await recallImport(paths, origin.endpoint, loadedSettings.settings.postgres) : null;
  const inspectedOrigin =
    origin?.kind === 'server' && recalled !== null
      ? { ...origin, server: recalled.server, importPlan: recalled.plan }
      : origin && (await resolveDataOrigin(origin));
  const server = inspectedOrigin?.kind === 'server' ? inspectedOrigin.server : null;
  const baseSettings = isNew ? loadedSettings.settings : withRecordedBinaries(loadedSettings, content.marker);
  const originMajor = inspectedOrigin?.kind === 'archive' ? inspectedOrigin.major : (recalled ?? server)?.major;
  const effectiveSettings = { ...baseSettings, postgresMajor: baseSettings.postgresMajor ?? originMajor ?? null };
  const resumesCopy = server !== null && (await findResumableCopy(paths)) !== null;
  let resolvedOrigin: ResolvedDataOrigin | null = inspectedOrigin;
  let omittedSettings = isNew ? [] : (content.marker.omittedSettings ?? []);
  const installation = await findOrInstallPostgres(effectiveSettings, options.progress, async candidate => {
    // A fork reads the same understudy.yaml as its original.
    if (inspectedOrigin?.kind === 'archive' && inspectedOrigin.precedesUpgrade)
      omittedSettings = await findUnsupportedSettings(candidate, effectiveSettings.postgres);
    const { settings } = withoutUnsupportedSettings(loadedSettings, omittedSettings);
    await requireValidPostgresSettings(candidate, settings, loadedSettings.configPath);
    if (inspectedOrigin?.kind !== 'server' || recalled !== null) return;
    const importOptions = { ...options, ...inspectedOrigin, resumesCopy };
    const importPlan = await planImport(inspectedOrigin.server, candidate, effectiveSettings.postgres, importOptions);
    resolvedOrigin = { ...inspectedOrigin, importPlan };
  });
  const reasons = omittedSettings
    .filter(each => effectiveSettings.postgres[each.name] === each.value)
    .map(each => each.reason);
  if (reasons.length > 0)
    options.progress({ kind: 'step', step: 'install', state: 'warning', message: describeOmittedSettings(reasons) });
  const { version } = installation.provider;
  // The files of an unfinished first start are not synced, so PG_VERSION may be empty. They are removed below.
  if (await hasClusterData(paths)) await requireMatchingMajorVersion(paths, version.major, version.text);
  await requireSafeBinaries(paths, installation, effectiveSettings);
  if (inspectedOrigin?.kind === 'archive' && originMajor && originMajor !== version.major)
    throw new UnderstudyError('backup-version', {
      why: `it is of PostgreSQL ${originMajor}, and the programs are ${version.text}`,
    });
  if ((isNew || server !== null) && !resumesCopy)
    await requireDiskSpace(paths.root, loadedSettings.settings.replicas + 1, server?.bytes ?? 0);
  if (resolvedOrigin?.kind === 'archive')
    await requireDiskSpace(paths.root, 1, await estimateRestoreBytes(resolvedOrigin.archive, resolvedOrigin.plan));
  if (isNew) {
    if (loadedSettings.settings.standby.of !== null)
      await requireUsableStandbySource(loadedSettings.settings, installation, options);
    await checkArchiveOfNewCluster(loadedSettings.settings, options);
    await chooseClusterPorts(loadedSettings, null);
  }
  for (const folder of [paths.root, paths.run, paths.log]) await ensureTraversableDirectory(folder);
  const lock = await lockDirectory(paths.lock);
  try {
    // Clean up after a killed supervisor or an interrupted restore.
    removeImportCutoverFiles(paths);
    clearRestartRequest(paths);
    await rollBackDataSwap(paths);
    await finishDataSwap(paths);
    if (findLockHolderPid(paths.restoreLock) === null) await removeStagedRestore(paths);
    return {
      paths,
      lock,
      ...installation,
      omittedSettings,
      ...(await createOrResumeCluster(
        withoutUnsupportedSettings(
          { ...loadedSettings, settings: effectiveSettings, omittedSettings },
          omittedSettings,
        ),
        paths,
        installation,
        resolvedOrigin,
        options,
      )),
    };
  } catch (error) {
    await lock.release();
    throw error;
  }
}

/** Throws `archive-foreign` or `archive-key`, and warns if an empty cluster may be taking the place of a lost one. */
async function checkArchiveOfNewCluster(
  settings: Settings,
  { origin, progress }: PrepareClusterOptions,
): Promise<void> {
  const archive = resolveArchiveSpec(undefined, settings);
  const why = await assertArchiveNotOwnedByOtherCluster(archive);
  if (why === null || !isInitializedHere(settings, origin)) return;
  const how = describeHowToRestore(archive!.to!, 'one-machine');
  const message = `THIS CLUSTER IS NEW AND EMPTY, and \`backups.to\` cannot be read (${why}). If it has the archive of a lost cluster, make it readable, run \`understudy destroy\`, ${how}`;
  progress({ kind: 'step', step: 'restore', state: 'warning', message });
}

/** The content of `paths.copyMarker` while a cluster is created without any source or `init` files. */
const EMPTY_DATABASE = 'an empty database';
/** The beginning of that content while a cluster is created with a login or with `init` files. */
const CHOSEN_DATABASE = 'a chosen user and database';

/** Throws `copy-unfinished` if the last start was interrupted while it fetched data that this start would lack. */
function requireNoUnfinishedCopy(paths: ClusterPaths, settings: Settings): void {
  const hasChosenDatabase = isInitializedHere(settings, null) && wantsInitialDatabase(settings);
  if (hasChosenDatabase) listInitFiles(settings.init);
  const server = existsSync(paths.copyMarker) ? readFileSync(paths.copyMarker, 'utf8').trim() : EMPTY_DATABASE;
  if (server === EMPTY_DATABASE || (hasChosenDatabase && server.startsWith(CHOSEN_DATABASE))) return;
  throw new UnderstudyError('copy-unfinished', { path: paths.root, server });
}

/** True if a new cluster's data comes from initdb. */
function isInitializedHere(settings: Settings, origin: object | null): boolean {
  return origin === null && settings.standby.of === null;
}

async function createOrResumeCluster(
  loadedSettings: LoadedSettings & Pick<PreparedCluster, 'omittedSettings'>,
  paths: ClusterPaths,
  installation: FoundInstallation,
  origin: ResolvedDataOrigin | null,
  { progress, signal, isTemporary, declared }: PrepareClusterOptions,
): Promise<Pick<PreparedCluster, 'store' | 'secrets' | 'ports' | 'isNewCluster' | 'recoveryOutcome'>> {
  const { settings, omittedSettings } = loadedSettings;
  const { provider, account } = installation;
  const content = await inspectClusterDirectory(paths);
  const directoryMarker = content.kind === 'ours' ? content.marker : null;
  const isNewCluster = directoryMarker === null || !existsSync(paths.state);
  // An event log shows that a cluster has run here, even if its data is elsewhere or on a disk that is not mounted.
  const hasRun = existsSync(paths.events);
  const warn = (message: string): void => progress({ kind: 'step', step: 'follow', state: 'done', message });
  const resumesCopy = origin?.kind === 'server' && (await findResumableCopy(paths)) !== null;
  if (isNewCluster && !hasRun && existsSync(paths.copyMarker) && !resumesCopy) {
    rmSync(paths.importRecord, { force: true });
    await removeMemberDirectories(paths);
    await releaseImportSlots(paths, warn);
  }
  if (isNewCluster && (hasRun || (!resumesCopy && (await hasMemberDataDirectory(paths)))))
    throw new UnderstudyError('state-corrupt', { path: paths.state, why: 'it is missing' });
  if (resumesCopy) await stopLeftoverImport(paths);
  const existing = isNewCluster
    ? null
    : { store: await EmbeddedStore.open(paths.state), secrets: await readSecrets(paths.secrets) };
  const previous = { marker: directoryMarker, state: existing?.store.current.state ?? null };
  const ports = await claimClusterPorts(loadedSettings, paths, previous, progress);
  // Copying the initial data from the origin may be interrupted. A later start without an origin would then silently
  // create an empty cluster. The file `paths.copyMarker` makes such a start fail instead. It is removed once the copy
  // is complete.
  if (isNewCluster && origin !== null) await writeFileDurably(paths.copyMarker, `${formatDataOrigin(origin)}\n`);
  const createsDatabase = isNewCluster && isInitializedHere(settings, origin);
  const hasChosenDatabase = createsDatabase && wantsInitialDatabase(settings);
  if (createsDatabase) {
    const files = settings.init === null ? '' : ` with ${settings.init}`;
    await writeFileDurably(paths.copyMarker, `${hasChosenDatabase ? CHOSEN_DATABASE : EMPTY_DATABASE}${files}\n`);
  }
  await writeDirectoryMarker(paths, {
    schema: 1,
    cluster: directoryMarker?.cluster ?? settings.cluster,
    createdAtMs: directoryMarker?.createdAtMs ?? Date.now(),
    ...describeBinariesForMarker(installation),
    formerBinaries: directoryMarker?.formerBinaries,
    ...(omittedSettings.length > 0 && { omittedSettings }),
    port: ports.router,
    httpPort: ports.http,
  });
  await ensureTraversableDirectory(paths.members);
  if (existing) {
    // The previous start may have been killed right after it had stored the state.
    for (const path of [paths.importRecord, paths.copyMarker]) rmSync(path, { force: true });
    await applySettingsToState(existing.store, loadedSettings, paths.root, ports);
    return { ...existing, ports, isNewCluster, recoveryOutcome: null };
  }
  const superuserRole = (origin?.kind === 'server' ? origin.server : origin)?.superuserRole;
  const passwords =
    hasChosenDatabase || (origin?.kind === 'archive' && settings.password !== null)
      ? generatePasswordsWithLogin(settings, superuserRole)
      : (await readStandbySourceAndSecrets(settings)).secrets;
  // A copy that continues may already have the passwords.
  let secrets = resumesCopy
    ? await readSecrets(paths.secrets)
    : await createSecrets(paths.secrets, superuserRole, passwords);
  const members = ports.members.map((port, i) => createMemberSpec(`n${i + 1}`, settings.host, port));
  const state = {
    ...createInitialState(settings.cluster, members, durabilityFromSettings(settings, 'one')),
    ...initialStandbyClusterState(settings),
    archive: resolveArchiveSpec(undefined, loadedSettings.settings),
  };
  if (origin === null && !createsDatabase) {
    const store = await EmbeddedStore.create(paths.state, state);
    rmSync(paths.copyMarker, { force: true });
    return { store, secrets, ports, isNewCluster, recoveryOutcome: null };
  }
  const spec = await prepareFirstMember(state, settings, { paths, secrets, provider, account });
  const addresses = [
    { host: settings.host, port: ports.router },
    { host: settings.httpHost, port: ports.http },
    // A logical copy runs on the first member's port.
    ...Object.values(state.members).slice(origin?.kind === 'server' && origin.importPlan?.logicalCopy ? 1 : 0),
  ];
  const findStartObstacle = (): Promise<string | null> => describeTakenPort(addresses);
  const context = { progress, minTimeline: null, paths, findStartObstacle, ...(signal && { signal }) };
  const [primary, ...replicaIds] = Object.keys(state.members);
  let copies: readonly string[] = [];
  let extensionSettings: PostgresSettings = {};
  if (createsDatabase) {
    try {
      const replicas = replicaIds.map(id => memberPaths(memberDirectory(paths, id)));
      const contents = {
        login: selectApplicationLogin(secrets),
        declared: declared ?? null,
        files: listInitFiles(settings.init),
      };
      const created = await createInitialDatabase(spec, replicas, contents, { ...context, isTemporary });
      if (created.areCopied) copies = replicaIds;
      extensionSettings = created.settings;
    } catch (error) {
      await removeMemberDirectories(paths);
      for (const path of [paths.members, paths.secrets, paths.marker, paths.copyMarker])
        rmSync(path, { recursive: true, force: true });
      throw error;
    }
  }
  let importedRules: string | null = null;
  const onImportedRules = (text: string | null): void => void (importedRules = text);
  const recoveryOutcome =
    origin &&
    (await restoreFromOrigin(spec, origin, { ...context, onImportedRules }).catch(async (error: unknown) => {
      // Ctrl-C gives the copy up. SIGTERM also comes with a reboot, after which the copy can continue.
      if (signal?.reason?.signal === 'SIGINT') await abandonImport(paths, warn);
      else if (await findResumableCopy(paths))
        warn(
          'The copy and its slot on the old server stay. The same command continues, and `understudy destroy` gives up',
        );
      throw error;
    }));
  if (origin?.kind === 'archive') {
    if (secrets.application) {
      const application = await restoreApplicationLogin(spec, secrets.application, progress);
      secrets = await createSecrets(paths.secrets, superuserRole, { ...secrets, application });
    }
    const where = selectApplicationLogin(secrets).user === secrets.superuserRole ? '`understudy url`' : paths.secrets;
    const message = `the superuser ${secrets.superuserRole} has a new password: see ${where}`;
    if (secrets.superuser !== settings.password) progress({ kind: 'step', step: 'restore', state: 'done', message });
  }
  const { systemId, timeline } = await readControlFile(spec.paths.dataDirectory);
  const creation = { initdb: true, members: 1 + replicaIds.length };
  // Agents choose the first primary only if a single member has data.
  const store = await EmbeddedStore.create(
    paths.state,
    createsDatabase
      ? withFirstPrimary(withSettingChanges({ ...state, creation }, extensionSettings), {
          primary: primary!,
          copies,
          systemId,
          timeline,
          wallMs: Date.now(),
        })
      : withRestoredConfiguration(
          {
            ...withFirstAccessRules(state, importedRules),
            systemId,
            ...(origin?.kind === 'archive' && { collations: {} }),
          },
          recoveryOutcome?.configuration,
          loadedSettings,
        ),
  );
  for (const path of [paths.importRecord, paths.copyMarker]) rmSync(path, { force: true });
  return { store, secrets, ports, isNewCluster, recoveryOutcome };
}

/** Removes the member directories that an interrupted copy left behind. */
async function removeMemberDirectories({ members }: ClusterPaths): Promise<void> {
  if (existsSync(members)) for (const id of readdirSync(members)) await removeMemberDirectory(join(members, id));
}

/**
 * Creates the directory of the first member, into which the initial data is restored or imported. When the cluster
 * starts, it bootstraps from that member, because no other member has data.
 */
async function prepareFirstMember(
  state: ClusterState,
  { postgres: operatorSettings, locale }: Settings,
  { paths, secrets, provider, account }: Pick<PreparedCluster, 'paths' | 'secrets' | 'provider' | 'account'>,
): Promise<ServerSpec> {
  const { id, host, port } = Object.values(state.members)[0]!;
  const directory = memberDirectory(paths, id);
  await ensureTraversableDirectory(directory);
  await restrictPermissions(directory, 0o700);
  await chownToAccount(account, directory);
  const settings = { ...DEFAULT_SETTINGS, operatorSettings, locale, port, listenAddress: host };
  const { superuser, superuserRole, replication, router } = secrets;
  return {
    provider,
    account,
    paths: memberPaths(directory),
    settings,
    credentials: { superuser, superuserRole, replication, router },
  };
}

/**
 * Throws `bad-config` if PostgreSQL rejects the parameters under the `postgres` key of the settings. A server would not
 * start with those parameters.
 */
export async function requireValidPostgresSettings(
  { provider, account }: PostgresInstallation,
  settings: Settings,
  file: string | null,
): Promise<void> {
  const validationError = await validateSettings(provider, account, settings.postgres);
  if (validationError !== null)
    throw new UnderstudyError('bad-config', { path: file ?? 'of `postgres`', why: `postgres: ${validationError}` });
  const refuse = (why: string): never => {
    throw new UnderstudyError('bad-config', { path: file ?? 'of the cluster', why });
  };
  if (settings.locale !== null && !(await hasLocale(provider, account, settings.locale)))
    refuse(`the locale ${settings.locale} is not installed on this machine (\`locale -a\` lists the installed ones)`);
  if (settings.postgresLogFormat === 'jsonlog' && provider.version.major < 15)
    refuse('jsonlog needs PostgreSQL 15 or later');
}

/** Applies explicitly given durability, archive and standby settings, and the ports, to an existing cluster's state. */
async function applySettingsToState(
  store: EmbeddedStore,
  loadedSettings: LoadedSettings,
  path: string,
  ports: ClusterPorts,
): Promise<void> {
  const { settings, sources } = loadedSettings;
  const { revision, state } = store.current;
  const standby = resolveStandbySpec(state, settings, sources.get('standby.of'), path);
  const durability = configureDurability(state, settings, sources.keys());
  const archive = resolveArchiveSpec(state.archive, settings);
  // An earlier release may have stored an address that is invalid now.
  const address = archive?.to ? parseArchiveAddress(archive.to) : null;
  if (address?.kind === 'invalid') {
    const why = `must be given again, because the address that the cluster has stored ${address.reason}`;
    throw new UnderstudyError('bad-option', { option: '--backups-to', why, command: 'up' });
  }
  if (archive !== state.archive) await assertArchiveNotOwnedByOtherCluster(archive, 'one-machine', state.systemId);
  const next = {
    ...withMemberPorts(state, ports),
    durability,
    ...(archive ? { archive } : {}),
    ...(standby ? { standby } : {}),
  };
  if (JSON.stringify(next) !== JSON.stringify(state)) await store.compareAndSwap(revision, next);
}
