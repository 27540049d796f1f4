// Starts a single-machine cluster in this process. `understudy up` calls it.

import type { UnsavedEvent } from '@understudy/core/cluster';
import { isAccessible } from '@understudy/os';
import { DEFAULT_SUPERUSER } from '@understudy/postgres/client';
import { checkAccessRules } from '@understudy/postgres/config';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { removeRuntimeFile } from '../cluster-dir/runtime-file.ts';
import { listRouterCertificatePaths } from '../cluster-dir/tls.ts';
import { type DeclaredFile, loadDeclaredFile, toDeclarationsError } from '../declarations/file.ts';
import { buildAgentOptions } from '../provision/agent-options.ts';
import { describeRecoveredData } from '../provision/origin.ts';
import { type PrepareClusterOptions, prepareNewOrExistingCluster } from '../provision/prepare-cluster.ts';
import { readStandbySourcePassword } from '../provision/standby-source.ts';
import { withoutUnsupportedSettings } from '../provision/upgrade/settings.ts';
import { readConfigFile } from '../settings/file.ts';
import type { LoadedSettings } from '../settings/load.ts';
import { EventLog } from '../status/event-log.ts';
import { createRulesDifferEvent, runDeclarationSync, SOURCE_OF_UP } from './declaration-sync.ts';
import { createUnsavedEvent } from './processes/member-process.ts';
import { discardSpares } from './processes/spawn-program.ts';
import { Supervisor } from './supervisor.ts';

/**
 * Time added to the agents' polling interval while the cluster is idle, by role. The interval can be long, because the
 * supervisor notices an agent's exit directly, without waiting for missed heartbeats. With these values a primary that
 * hangs while idle is still replaced within three seconds (guarantee G5). A replica's interval does not delay a
 * failover, because its agent wakes early when an election begins or the primary's report is overdue.
 */
const EXTRA_IDLE_INTERVAL_MS = { primary: 1000, replica: 4000 };

const ACCESS_RULES_TIMEOUT_MS = 5000;

export interface StartedSupervisor {
  readonly supervisor: Supervisor;
  /** Resolves after the first attempt to apply the file's declarations. */
  readonly whenDeclared: Promise<void>;
}

/**
 * Creates or resumes the cluster in `directory` in this process, and resolves once the API and the proxy listen. Use
 * `whenHealthy` to wait for the members. Throws UnderstudyError; invalid input changes nothing on disk.
 */
export async function startSupervisor(
  loadedSettings: LoadedSettings,
  directory: string,
  version: string,
  options: PrepareClusterOptions,
): Promise<StartedSupervisor> {
  const sourcePassword = await readStandbySourcePassword(loadedSettings.settings);
  const declared =
    loadedSettings.file && (await loadDeclaredFile(loadedSettings.file, { cwd: process.cwd(), env: process.env }));
  // Data from elsewhere has its roles, so a missing password must not hold up a recovery.
  const isEmpty = options.origin === null && loadedSettings.settings.standby.of === null;
  if (declared !== null && isEmpty && !(await isAccessible(clusterPaths(directory).state))) {
    if (declared.problems.length > 0) throw toDeclarationsError(declared.file, declared.problems);
    // A refusal after the start would leave the cluster without rules.
    const hasUnixSocket = loadedSettings.settings.socketDir !== null;
    const target = { superuserRole: DEFAULT_SUPERUSER, canRoutersLogInWithoutPassword: true, hasUnixSocket };
    if (declared.accessRules) checkAccessRules(declared.accessRules, target);
  }
  const hasObjects = declared !== null && declared.roles.size + declared.databases.size > 0;
  const cluster = await prepareNewOrExistingCluster(loadedSettings, directory, {
    ...options,
    declared: hasObjects ? declared : null,
  });
  const { settings, sources, configPath } = withoutUnsupportedSettings(loadedSettings, cluster.omittedSettings);
  const { paths, isNewCluster, recoveryOutcome } = cluster;
  const events = new EventLog(paths.events);
  events.append(
    isNewCluster
      ? createUnsavedEvent('decision', null, 'A new cluster is being created.')
      : createUnsavedEvent('cluster-resumed', null, 'Understudy is starting this existing cluster.'),
  );
  if (recoveryOutcome) {
    const message = `The cluster starts with data restored from an archive: ${describeRecoveredData(recoveryOutcome)}.`;
    events.append(createUnsavedEvent('cluster-restored', null, message));
  }
  const supervisor = new Supervisor({
    ...cluster,
    settings,
    sources,
    configPath,
    version,
    events,
    secrets: () => cluster.secrets,
    localMember: null,
    agentOptions: ({ id, host, port, applyDelayMs }, provider) => ({
      ...buildAgentOptions(
        { name: id, settings, machineTls: null },
        {
          ...cluster,
          provider,
          sourcePassword,
          listenHost: host,
          membersOnMachine: Object.keys(cluster.store.current.state.members).length,
        },
      ),
      port,
      applyDelayMs,
      hasLocalStore: true,
      ignoresLocalRules: settings.socketDir === null,
      extraIdleIntervalMs: EXTRA_IDLE_INTERVAL_MS,
    }),
    remoteRouters: null,
    infrastructureProbes: { certificates: () => listRouterCertificatePaths(settings, paths.tls), etcd: async () => [] },
    machineTls: null,
    apiTls: null,
    warn: message => void events.append(createUnsavedEvent('action-failed', null, message)),
    progress: options.progress,
    beforeStop: async () => {
      events.append(
        createUnsavedEvent(
          'cluster-stopping',
          null,
          'Understudy was asked to stop, and shuts down the router and all servers.',
        ),
      );
    },
    afterStop: () =>
      cluster.store.close().finally(async () => {
        removeRuntimeFile(paths.runtimeFile);
        await cluster.lock.release();
      }),
  });
  const onEvent = (event: UnsavedEvent): void => {
    events.append(event);
    options.progress({ kind: 'step', step: 'ready', state: 'warning', message: event.message });
  };
  const onlyRecords = options.origin?.kind === 'archive' && options.origin.purpose?.kind === 'fork';
  const { operator, setAlarm } = supervisor;
  let areRulesDue = true;
  const applyRules = async ({ accessRules, file }: DeclaredFile): Promise<void> => {
    const start = { source: SOURCE_OF_UP, onlyRecords };
    if (areRulesDue && accessRules !== null)
      if (await operator.access.applyConfigured(start, accessRules, ACCESS_RULES_TIMEOUT_MS))
        onEvent(createRulesDifferEvent(null, file.path));
    areRulesDue = false;
  };
  // The rules are stored before the router admits anybody. After a mistake they might admit only missing roles.
  if (declared !== null && declared.accessRules !== null)
    try {
      if (!isNewCluster && declared.problems.length > 0) throw toDeclarationsError(declared.file, declared.problems);
      await applyRules(declared);
    } catch (error) {
      // The sync raises this alarm too, but not while the cluster is paused, a standby, or without a primary.
      setAlarm('declarations-not-applied', '', { why: (error as Error).message });
    }
  await supervisor.start().finally(discardSpares);
  const { promise: whenDeclared, resolve: onSettled } = Promise.withResolvers<void>();
  const ended = new AbortController();
  void supervisor.whenStopped.then(() => ended.abort());
  // Without a failure, a later change of the file waits for `understudy apply`, so that it can be previewed.
  // An existing cluster also has to record that its file no longer declares anything.
  if (
    declared !== null &&
    (hasObjects || declared.accessRules !== null || declared.problems.length > 0 || !isNewCluster)
  ) {
    let { file } = declared;
    const read = async (): Promise<DeclaredFile> => {
      const cwd = process.cwd();
      // The correction of a mistake must not need a restart.
      if (supervisor.ownAlarms.some(({ code }) => code === 'declarations-not-applied'))
        file = (await readConfigFile(cwd, file.path).catch(() => null)) ?? file;
      return await loadDeclaredFile(file, { cwd, env: process.env });
    };
    void runDeclarationSync(
      { member: null, operator, read, onlyRecords, onEvent, setAlarm, applyRules, onSettled },
      ended.signal,
    ).finally(onSettled);
  } else onSettled();
  return { supervisor, whenDeclared };
}
