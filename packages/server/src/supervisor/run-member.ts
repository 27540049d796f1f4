// Startup of `understudy member`: checks the configuration, locks the directory, waits for the store and then runs the
// member.

import { dirname, join } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { errnoOf, isAccessible } from '@understudy/os';
import { rm, stat } from '@understudy/os/fs';
import type { EtcdStore } from '@understudy/store/etcd';
import {
  ensureTraversableDirectory,
  inspectClusterDirectory,
  requireMatchingMajorVersion,
  writeDirectoryMarker,
} from '../cluster-dir/directory.ts';
import { grantTraverseAccess } from '../cluster-dir/directory-access.ts';
import { lockDirectory } from '../cluster-dir/lock.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { isPortFree } from '../cluster-dir/ports.ts';
import { removeRuntimeFile } from '../cluster-dir/runtime-file.ts';
import { readSecretGenerations, readSecrets } from '../cluster-dir/secrets.ts';
import { readStateCopy } from '../cluster-dir/state-copy.ts';
import { hasSystemd } from '../machine/systemd.ts';
import { buildAgentOptions } from '../provision/agent-options.ts';
import { describeBinariesForMarker, findOrInstallPostgres, withRecordedBinaries } from '../provision/binaries.ts';
import { requireSafeBinaries } from '../provision/binary-check.ts';
import { planBootstrap } from '../provision/bootstrap.ts';
import { watchEtcdCertificate } from '../provision/etcd-certificate.ts';
import { requireSecureEtcdOrCluster } from '../provision/etcd-exposure.ts';
import { abandonImport, stopLeftoverImport } from '../provision/import-cleanup.ts';
import { type BootstrapPlan, formatStoreWaitMessage, openStoreWithRetry } from '../provision/open-store.ts';
import { requireValidPostgresSettings } from '../provision/prepare-cluster.ts';
import { readStandbySourcePassword } from '../provision/standby-source.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { loadApiTls } from './api-certificate.ts';
import { keepCertificateRenewed } from './certificate-renewal.ts';
import { resolveListenAddress } from './listen-address.ts';
import { MachineSecrets } from './machine-secrets.ts';
import { type ServiceContext, superviseMember } from './member-service.ts';
import { serveStartupApi } from './startup-api.ts';

/** Runs one member until it is stopped or removed from the cluster. Throws UnderstudyError. */
export async function runMemberService(
  config: ServiceSettings,
  context: ServiceContext,
  readConfig: () => Promise<ServiceSettings>,
): Promise<void> {
  const paths = clusterPaths(config.settings.data);
  const secrets = await readSecrets(config.secretsPath);
  // Validate the API's certificate before changing anything, so that a misconfigured member does not join the cluster.
  if (config.settings.httpTls === 'machine' && config.machineTls) await loadApiTls(config.machineTls);
  await requireSecureEtcdOrCluster(config, readStateCopy(paths) !== null);
  const marker = (await isAccessible(paths.marker)) ? await inspectClusterDirectory(paths) : null;
  const installation = await findOrInstallPostgres(
    marker?.kind === 'ours' ? withRecordedBinaries(config, marker.marker) : config.settings,
    ({ state, message }) => state !== 'progress' && context.info(`${config.name}: ${message}.`),
  );
  const { provider, account } = installation;
  await requireValidPostgresSettings(installation, config.settings, config.configPath);
  await requireMatchingMajorVersion(paths, provider.version.major, provider.version.text);
  await requireSafeBinaries(paths, installation, config.settings);
  await ensureDataDirectory(paths.root, config.configPath);
  for (const folder of [paths.run, paths.log, paths.members]) await ensureTraversableDirectory(folder);
  for (const changedDirectory of await grantTraverseAccess(account, paths.root))
    context.info(
      `${changedDirectory} was closed to the account ${account?.name}, which runs PostgreSQL: that account can now traverse it.`,
    );
  await keepCertificateRenewed(config.machineTls, context);
  const lock = await lockDirectory(paths.lock);
  try {
    await writeDirectoryMarker(paths, {
      schema: 1,
      cluster: config.settings.cluster,
      createdAtMs: Date.now(),
      port: config.settings.memberPort,
      httpPort: config.settings.httpPort,
      ...describeBinariesForMarker(installation),
      formerBinaries: marker?.kind === 'ours' ? marker.marker.formerBinaries : undefined,
    });
    const listenHost = await resolveListenAddress(config.settings.host);
    const sourcePassword = await readStandbySourcePassword(config.settings);
    const agent = buildAgentOptions(config, { paths, secrets, sourcePassword, provider, listenHost });
    await stopLeftoverImport(paths);
    await requireFreePortIfNoData(paths, config);
    const store = await connectToStore(
      config,
      onProgress => planBootstrap(config, { ...installation, paths, agent }, onProgress, context.stopSignal),
      context,
    );
    if (!store) return;
    const stopWatching = watchEtcdCertificate(store, config, message => context.log.warn(message));
    try {
      // The cluster may have been created without the import that this member had begun.
      if (await isAccessible(paths.copyMarker)) await abandonImport(paths, message => context.log.warn(message));
      await rm(paths.copyMarker, { force: true });
      await superviseMember(config, context, {
        paths,
        secrets: await MachineSecrets.open(config.secretsPath, store, readSecretGenerations),
        provider,
        account,
        listenHost,
        sourcePassword,
        store,
        readConfig,
      });
    } finally {
      stopWatching();
      await store.close();
    }
  } finally {
    removeRuntimeFile(paths.runtimeFile);
    await lock.release();
  }
}

/**
 * Throws `directory-missing` if only root could create the directory. That is the case after `understudy destroy`,
 * which deletes the directory that `understudy machine join` has given to the service's account.
 */
async function ensureDataDirectory(directory: string, configPath: string): Promise<void> {
  try {
    await ensureTraversableDirectory(directory);
  } catch (error) {
    if (errnoOf(error) !== 'EACCES' || (await stat(directory).then(() => null, errnoOf)) !== 'ENOENT') throw error;
    const command =
      hasSystemd() && dirname(configPath) === '/etc/understudy'
        ? 'understudy machine join'
        : `install -d -m 700 -o ${process.getuid?.()} -g ${process.getgid?.()} ${directory}`;
    throw new UnderstudyError('directory-missing', { directory, command });
  }
}

/**
 * Waits for the store, while a temporary API reports the reason for waiting. Returns null if the service is stopped
 * first.
 */
async function connectToStore(
  config: ServiceSettings,
  createBootstrapPlan: (onProgress: (activity: string) => void) => Promise<BootstrapPlan>,
  { stopSignal, info }: ServiceContext,
): Promise<EtcdStore | null> {
  const api = await serveStartupApi(config);
  const onProgress = (activity: string): void => {
    api.setReason(activity);
    info(`${config.name}: ${activity}.`);
  };
  try {
    return await openStoreWithRetry(config, await createBootstrapPlan(onProgress), stopSignal, reason => {
      api.setReason(reason);
      info(formatStoreWaitMessage(config, reason));
    });
  } finally {
    await api.close();
  }
}

/** Throws `port-taken` if the member has no data yet and its port is in use, so that it makes no copy in vain. */
async function requireFreePortIfNoData(
  paths: ClusterPaths,
  { name, settings: { host, memberPort: port } }: ServiceSettings,
): Promise<void> {
  const directory = memberDirectory(paths, name);
  if ((await isAccessible(join(directory, 'data'))) || (await isPortFree(host, port).catch(() => true))) return;
  throw new UnderstudyError('port-taken', {
    port,
    host,
    flag: '`memberPort`',
  });
}
