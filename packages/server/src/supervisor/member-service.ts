// Connects the supervisor to a multi-machine cluster, for `understudy member`: joins the cluster in etcd, exchanges
// events and router reports with the other machines, rotates secrets, and switches over before a stop.

import { isDeepStrictEqual } from 'node:util';
import type { AgentOptions } from '@understudy/agent';
import {
  deriveStateChangeEvents,
  EXIT_CODES,
  FEATURES,
  UnderstudyError,
  type UnsavedEvent,
} from '@understudy/core/cluster';
import { parseDeclarations } from '@understudy/core/declarations';
import { findOperationRequiringDrain } from '@understudy/core/routing';
import { sleep } from '@understudy/os';
import { deriveAgentLogin } from '@understudy/postgres/client';
import { type EtcdStore, fetchEtcdNodeStatus } from '@understudy/store/etcd';
import type { ProcessSettings } from '../api/types.ts';
import type { ClusterPaths } from '../cluster-dir/paths.ts';
import { mirrorStateToDisk, readPersistedMemberState } from '../cluster-dir/state-copy.ts';
import { type DeclaredFile, loadDeclaredFile } from '../declarations/file.ts';
import { PasswordCache } from '../kubernetes/password-cache.ts';
import { ScaleDown } from '../kubernetes/scale-down.ts';
import { readPasswordSecret } from '../kubernetes/secrets.ts';
import { flushLogs } from '../log/background-writer.ts';
import type { Logger } from '../log/log.ts';
import { buildAgentOptions } from '../provision/agent-options.ts';
import type { PostgresInstallation } from '../provision/binaries.ts';
import { etcdOptionsWithCurrentCertificates } from '../provision/etcd-certificate.ts';
import { describeEtcdExposure } from '../provision/etcd-exposure.ts';
import { joinCluster } from '../provision/membership.ts';
import { buildServerDefaults } from '../provision/server-defaults.ts';
import { initialStandbyClusterState } from '../provision/standby-source.ts';
import { withClusterTimings } from '../settings/policy.ts';
import { reloadOnSignalOrFileChange } from '../settings/reloads.ts';
import { getEtcdAttemptTimeoutMs, readTlsFiles, type ServiceSettings } from '../settings/service.ts';
import { EventLog } from '../status/event-log.ts';
import { LocalRoleCheck, localEndpoint } from '../status/local-role-check.ts';
import type { RaisedAlarm } from '../status/status-inputs.ts';
import { listRemoteRouters } from './activity-sources.ts';
import { createRulesDifferEvent, runDeclarationSync, withApplication } from './declaration-sync.ts';
import type { MachineSecrets } from './machine-secrets.ts';
import { PartsMonitor } from './parts-monitor.ts';
import { createUnsavedEvent } from './processes/member-process.ts';
import { parseAlarms, parseMemberSettings, parseRemoteEvent } from './proxy-messages.ts';
import { buildClusterAccess, buildProxyOptions } from './proxy-options.ts';
import { EVENTS_TOPIC, HEARTBEATS_TOPIC, ROUTERS_TOPIC, RouterRegistry } from './router-registry.ts';
import { runSecretRotation } from './secret-rotation.ts';
import { Supervisor } from './supervisor.ts';

const ACCESS_RULES_TIMEOUT_MS = 5000;
/** A stalled disk must not hold up the exit. */
const EXIT_FLUSH_TIMEOUT_MS = 1000;
/** After this long without etcd, a primary begins to prove its role by commits. */
const ROLE_CHECK_AFTER_MS = 500;

export interface ServiceContext {
  readonly version: string;
  /** Aborting this signal stops the service. */
  readonly stopSignal: AbortSignal;
  readonly log: Logger;
  /** Writes a message to the log at info level. */
  readonly info: (message: string) => void;
}

const SETTINGS_TOPIC = 'settings';
const ALARMS_TOPIC = 'alarms';
const SETTINGS_REPORT_INTERVAL_MS = 1000;

/** The resources of a member whose startup checks have passed. */
export interface MemberResources extends PostgresInstallation {
  readonly paths: ClusterPaths;
  readonly secrets: MachineSecrets;
  readonly sourcePassword: Pick<AgentOptions['credentials'], 'source'>;
  /** The address that PostgreSQL listens on. */
  readonly listenHost: string;
  readonly store: EtcdStore;
  /** Reads the configuration file again. */
  readonly readConfig: () => Promise<ServiceSettings>;
}

/** Joins the cluster, and runs the member until it is stopped or removed. Throws UnderstudyError. */
export async function superviseMember(
  configured: ServiceSettings,
  context: ServiceContext,
  resources: MemberResources,
): Promise<void> {
  const { name, machineTls } = configured;
  const { store, paths, secrets } = resources;
  const { stopSignal, log, info, version } = context;
  const warn = (message: string): void => log.warn(message);
  const events = new EventLog(paths.events, event => store.broadcast(name, event));
  events.subscribe(event => log.event(event));
  const remoteSettings = new Map<string, ProcessSettings>();
  const stopWatchingSettings = store.watchTopicMessages(({ topic, from, content }) => {
    if (topic !== SETTINGS_TOPIC) return;
    // The previous settings must not stay if the new ones are unreadable.
    remoteSettings.delete(from);
    if (content !== null) remoteSettings.set(from, parseMemberSettings(content));
  });
  await join(configured, context, resources, events, remoteSettings);
  const config = withClusterTimings(configured, store.current.state);
  const { settings } = config;
  store.useAttemptTimeout(getEtcdAttemptTimeoutMs(settings));
  if (stopSignal.aborted) return;
  const remoteAlarms = new Map<string, readonly RaisedAlarm[]>();
  const roleCheck = new LocalRoleCheck();
  const routers = new RouterRegistry();
  const partsMonitor = new PartsMonitor(store, routers, settings.expectsProxy);
  const supervisor: Supervisor = new Supervisor({
    ...resources,
    ...configured,
    version,
    events,
    ports: { router: settings.port, http: settings.httpPort },
    secrets: () => secrets.current,
    localMember: name,
    agentOptions: (_, provider) => buildAgentOptionsForAllSecrets(config, { ...resources, provider }),
    remoteRouters: routers,
    remoteSettings,
    remoteAlarms,
    parts: () => partsMonitor.parts,
    listRemoteRouters: async () => {
      const access = buildClusterAccess([secrets.current], machineTls && (await readTlsFiles(machineTls)));
      return listRemoteRouters({
        ...buildProxyOptions(settings, null, access),
        discoveredPeers: routers.listPeers(null),
      });
    },
    infrastructureProbes: {
      certificates: () =>
        [machineTls, config.etcdTls]
          .flatMap(files => (files === null ? [] : [files.ca, files.cert]))
          .filter(file => file !== null),
      etcd: async () => fetchEtcdNodeStatus(config.etcd.endpoints, await etcdOptionsWithCurrentCertificates(config)),
    },
    apiTls: settings.httpTls === 'machine' ? machineTls : null,
    warn,
    storeContact: () => ({
      member: name,
      ...store.contact,
      unreadableKeys: store.unreadableKeys,
      sinceLeadershipProofMs: roleCheck.msSinceProven('primary'),
    }),
    onObstacle: why => void exitWithoutStoppingPostgres(why, log),
    beforeStop: async () => {
      info('Stopping…');
      await supervisor.operator.reads
        .drain(name, settings.failover.drainTimeoutMs)
        .catch((error: Error) => warn(`${name} stops although it may still serve reads: ${error.message}`));
      const listSuccessors = async () => (await scaleDown?.listSuccessors()) ?? [null];
      await supervisor.operator.prepareMemberStop(name, { listSuccessors, warn });
      await scaleDown?.removeIfSurplus(name);
      events.append(
        createUnsavedEvent(
          'cluster-stopping',
          name,
          `Understudy on ${name} was asked to stop, and shuts down its PostgreSQL.`,
        ),
      );
    },
  });
  const scaleDown: ScaleDown | undefined =
    config.statefulSets && new ScaleDown(name, config.statefulSets, supervisor.operator, warn);
  const exposure = describeEtcdExposure(config);
  if (exposure !== null) supervisor.setAlarm('etcd-insecure', name, { why: exposure });
  await supervisor.start();

  let lastDrainedId: string | null = null;
  const notifyIfDrained = (): void => {
    const operation = findOperationRequiringDrain(store.current.state);
    if (operation === null || operation.id === lastDrainedId || !routers.haveAllDrained(operation.id)) return;
    lastDrainedId = operation.id;
    supervisor.notifyDrained(operation.id);
  };
  // Comparing with what etcd holds also repairs a failed write and an expired lease.
  const settingsTimer = setInterval(() => {
    void supervisor.storeAgreedPolicy();
    void supervisor.operator.reads.removeOutdatedMark(name);
    const report = supervisor.settingsReport;
    if (!isDeepStrictEqual(report, remoteSettings.get(name)))
      store.publishTopicMessage(SETTINGS_TOPIC, name, report).catch(() => undefined);
    if (!isDeepStrictEqual(supervisor.ownAlarms, remoteAlarms.get(name) ?? []))
      store.publishTopicMessage(ALARMS_TOPIC, name, supervisor.ownAlarms).catch(() => undefined);
  }, SETTINGS_REPORT_INTERVAL_MS);
  const stopWatchers = [
    () => clearInterval(settingsTimer),
    stopWatchingSettings,
    // The routers' reports are read first, because a registry without routers counts as drained.
    store.watchTopicMessages(message => {
      if (message.topic === ROUTERS_TOPIC) {
        routers.onTopicMessage(message);
        notifyIfDrained();
      } else if (message.topic === HEARTBEATS_TOPIC) routers.onHeartbeat(message);
      else if (message.topic === ALARMS_TOPIC) remoteAlarms.set(message.from, parseAlarms(message.content ?? []));
      else if (message.topic === EVENTS_TOPIC && message.from !== name)
        events.appendWithoutBroadcast(parseRemoteEvent(message.content));
    }),
    store.watch({
      onState: ({ state }) => (state.members[name] ? notifyIfDrained() : void supervisor.stop()),
      onReport: () => undefined,
    }),
    secrets.watch(log, () => supervisor.applySecrets()),
    mirrorStateToDisk(paths, store, log),
  ];
  const ended = new AbortController();
  const onEvent = (event: UnsavedEvent): void => void events.append(event);
  void roleCheck.run(() => {
    const { rule, members } = store.current.state;
    const { sinceContactMs } = store.contact;
    if (rule?.primary !== name || sinceContactMs < ROLE_CHECK_AFTER_MS) return null;
    return {
      endpoint: localEndpoint(settings, buildAgentOptionsForAllSecrets(config, resources).credentials),
      // A proof holds for about half a lease, and should not outlast the lease.
      mayCommitAlone: Object.keys(members).length === 1 || sinceContactMs < settings.failover.leaseMs / 2,
    };
  }, ended.signal);
  // Half of the memory leaves room for the shared buffers and the backends.
  void supervisor.operator.reads.warmAndAdmit(
    name,
    buildServerDefaults(settings, 1).memoryBytes / 2,
    ended.signal,
    info,
  );
  partsMonitor.start(ended.signal, warn);
  void scaleDown?.run(ended.signal);
  void runSecretRotation({ memberId: name, store, secrets, routers, onEvent }, ended.signal);
  const passwordCache = config.statefulSets && new PasswordCache(readPasswordSecret, warn);
  const readDeclared = async (): Promise<DeclaredFile> => {
    const { file, application } = await resources.readConfig();
    if (passwordCache) {
      const { roles } = parseDeclarations(file.declared).declarations;
      const names = [...roles.values()].flatMap(({ absent, passwordSecret }) => (absent ? [] : (passwordSecret ?? [])));
      // The sync skips this check without an event.
      if (!(await passwordCache.refresh(names, performance.now()))) throw new Error('a Secret is not there yet');
    }
    const sources = {
      cwd: process.cwd(),
      env: process.env,
      ...(passwordCache && { readSecret: async (secret: string) => passwordCache.get(secret) }),
    };
    return withApplication(await loadDeclaredFile(file, sources), application);
  };
  const { operator, setAlarm } = supervisor;
  void runDeclarationSync(
    { member: name, operator, read: readDeclared, application: config.application, onEvent, setAlarm },
    ended.signal,
  );
  reloadOnSignalOrFileChange(
    config.configPath,
    stopSignal,
    cause => void supervisor.reload(resources.readConfig, cause),
  );
  info(`Member ${name} runs; its API listens on port ${settings.httpPort}.`);
  if (stopSignal.aborted) void supervisor.stop();
  else stopSignal.addEventListener('abort', () => void supervisor.stop(), { signal: ended.signal });
  // A member that cannot store its rules must fail, or the operator would take the rules to be in force.
  const rulesError = await supervisor.operator.access
    .applyConfigured({ source: name }, settings.accessRules, ACCESS_RULES_TIMEOUT_MS)
    .then(
      differs => (differs ? onEvent(createRulesDifferEvent(name, config.configPath)) : undefined),
      (error: Error) => error,
    );
  if (rulesError) void supervisor.stop();
  const exitCode = await supervisor.whenStopped;
  ended.abort();
  for (const stopWatcher of stopWatchers) stopWatcher();
  if (rulesError) throw rulesError;
  if (exitCode !== 0)
    throw new UnderstudyError('supervisor-failed', { why: 'it did not stop cleanly', log: paths.log });
}

/**
 * Ends the service as a crash does, so that systemd restarts it and the new agent attaches to the running server. A
 * regular stop would shut PostgreSQL down. The children exit when their channels close.
 */
async function exitWithoutStoppingPostgres(why: string, log: Logger): Promise<never> {
  const { message, action } = new UnderstudyError('child-cannot-restart', { why });
  log.warn(`${message} ${action}`);
  await Promise.race([flushLogs(), sleep(EXIT_FLUSH_TIMEOUT_MS)]);
  process.exit(EXIT_CODES.error);
}

async function join(
  config: ServiceSettings,
  { stopSignal, info, version }: ServiceContext,
  { store, paths }: MemberResources,
  events: EventLog,
  others: ReadonlyMap<string, ProcessSettings>,
): Promise<void> {
  const { name } = config;
  const source = initialStandbyClusterState(config.settings).standby?.source ?? null;
  const change = await joinCluster(
    store,
    config,
    { version, features: FEATURES },
    source,
    readPersistedMemberState(paths, name),
    others,
    stopSignal,
  );
  const { standby, rule } = store.current.state;
  // This is typical after a standby cluster has been promoted. A cluster without a rule is new.
  if (source !== null && !standby && rule !== null)
    info(
      'The file names a source (standby.of), but this cluster takes writes itself, so the setting is ignored. See `understudy standby demote`.',
    );
  if (change === null) return;
  const cause = { by: name, atMs: Date.now(), reason: `${name} has started and is joining.`, inputs: {} };
  for (const event of deriveStateChangeEvents(change.before, change.after, cause)) events.append(event);
}

/** Builds the agent's options, with the passwords that servers may still or already have during a rotation. */
function buildAgentOptionsForAllSecrets(config: ServiceSettings, resources: MemberResources): AgentOptions {
  const { current, otherGenerations, olderGenerations } = resources.secrets;
  const members = Object.values(resources.store.current.state.members);
  const membersOnMachine = members.filter(({ host }) => host === config.settings.host).length;
  const options = buildAgentOptions(config, { ...resources, secrets: current, membersOnMachine });
  const credentials = {
    ...options.credentials,
    otherAgentPasswords: otherGenerations.map(other => deriveAgentLogin(other).password),
    agentPasswordsBeforeSuperuserRotation: olderGenerations
      .filter(old => old.superuser !== current.superuser)
      .map(old => deriveAgentLogin(old).password),
  };
  return { ...options, credentials };
}
