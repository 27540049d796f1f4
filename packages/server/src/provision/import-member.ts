// Imports a running server into the first member of a cluster on several machines (`init --from postgresql://…`). The
// other members wait, and copy that member after the cutover.

import { dirname } from 'node:path';
import { formatDuration, UnderstudyError } from '@understudy/core/cluster';
import type { InstallationNeeds, InstallationSupport } from '@understudy/core/import';
import { sleep } from '@understudy/os';
import type { ServerSpec } from '@understudy/postgres/config';
import { announceWaitingMember, askWaitingMembers } from '@understudy/store/etcd';
import { requireDiskSpace } from '../cluster-dir/directory.ts';
import { removeImportCutoverFiles } from '../cluster-dir/import-cutover-file.ts';
import { createImportStatus, readImportStatus, writeImportStatus } from '../cluster-dir/import-status.ts';
import { describeTakenPort } from '../cluster-dir/ports.ts';
import { readReferencedFile } from '../settings/file.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { etcdOptionsWithCurrentCertificates } from './etcd-certificate.ts';
import type { ImportAccessOptions } from './import-access-rules.ts';
import { inspectImportSource, planImport } from './import-checks.ts';
import { findResumableCopy } from './import-cleanup.ts';
import { recallImport } from './import-record.ts';
import { type ImportContext, importExternalServer } from './import-server.ts';
import { resolveServerUrl } from './server-url.ts';

const FIRST_RETRY_MS = 2000;
const MAX_BACKOFF_MS = 60_000;

/**
 * Fills the member's data directory from the server at `url`, and returns the cluster's access rules. `prepareSpec`
 * clears what an earlier attempt has left. After a failure, `status` names the reason, and the member tries again.
 * Throws only if the signal is aborted.
 */
export async function importIntoMember(
  config: ServiceSettings,
  url: string,
  prepareSpec: () => Promise<ServerSpec>,
  context: ImportContext & { readonly signal: AbortSignal },
): Promise<string | null> {
  const { paths, progress, signal } = context;
  const warn = (message: string): void => progress({ kind: 'step', step: 'restore', state: 'warning', message });
  const { settings } = config;
  const { passwordFile, follow: followsSource, trustOwners: trustsOwners } = settings.restore;
  const choices = { followsSource, trustsOwners, access: toAccessOptions(config) };
  const recordInterruption = (obstacle: string): void =>
    writeImportStatus(paths, {
      ...(readImportStatus(paths) ?? createImportStatus(url)),
      pid: process.pid,
      phase: 'interrupted',
      lagBytes: null,
      obstacle,
    });
  const attempt = async (): Promise<string | null> => {
    const password = passwordFile && { PGPASSWORD: (await readReferencedFile(passwordFile)).replace(/\n$/, '') };
    const locations = { env: { ...process.env, ...password }, cwd: dirname(config.configPath) };
    const endpoint = await resolveServerUrl(url, locations, warn, 'init');
    // The source is asked first, because an earlier attempt may hold the only data that is left.
    const recalled = await recallImport(paths, endpoint, settings.postgres);
    const server = recalled?.server ?? (await inspectImportSource(endpoint));
    const spec = await prepareSpec();
    if (server.ordinaryRoles.includes(spec.credentials.superuserRole))
      throw new UnderstudyError('server-uncopyable', {
        server: server.displayAddress,
        why: `its ordinary role ${spec.credentials.superuserRole} would become the superuser. Write new files with \`understudy init --superuser ${server.superuserRole}\``,
      });
    const resumesCopy = (await findResumableCopy(paths)) !== null;
    const plan =
      recalled?.plan ?? (await planImport(server, spec, settings.postgres, { ...context, ...choices, resumesCopy }));
    if (!resumesCopy) await requireDiskSpace(paths.root, 1, server.bytes);
    // A logical copy runs on the member's port.
    const addresses = plan.logicalCopy
      ? []
      : ['127.0.0.1', settings.host].map(host => ({ host, port: settings.memberPort }));
    const { major } = spec.provider.version;
    return await importExternalServer(spec, server, plan, {
      ...context,
      ...choices,
      findStartObstacle: () => requireMembers(config, major).then(() => describeTakenPort(addresses)),
      probeOtherMembers: needs => probeOtherMembers(config, major, needs, signal),
    });
  };
  removeImportCutoverFiles(paths);
  if (readImportStatus(paths) === null) writeImportStatus(paths, createImportStatus(url));
  for (let backoffMs = FIRST_RETRY_MS; ; backoffMs = Math.min(2 * backoffMs, MAX_BACKOFF_MS)) {
    try {
      return await attempt();
    } catch (error) {
      signal.throwIfAborted();
      const message = `${(error as Error).message} The next attempt follows after ${formatDuration(backoffMs)}.`;
      recordInterruption(message);
      warn(message);
      await sleep(backoffMs, signal);
      signal.throwIfAborted();
    }
  }
}

function toAccessOptions({ settings, machineTls, statefulSets }: ServiceSettings): ImportAccessOptions {
  const { accessRules, restore, host } = settings;
  return {
    declared: accessRules === false ? null : accessRules,
    given: restore.accessRules === false ? null : restore.accessRules,
    // A pod gets another address whenever it is replaced.
    adminHosts: statefulSets ? 'all' : [host, ...restore.adminHosts],
    canRoutersLogInWithoutPassword: machineTls !== null,
  };
}

/** Returns the names of all members. Throws an Error with the reason if the cluster could not be created now. */
async function requireMembers(config: ServiceSettings, major: number): Promise<readonly string[]> {
  const options = await etcdOptionsWithCurrentCertificates(config);
  const members = await announceWaitingMember(options, config.name, major).catch((error: Error) => error);
  if (members instanceof Error) throw new Error(`etcd takes no writes (${members.message})`);
  if (members === null)
    throw new Error('etcd already has a cluster, which a member without `restore` in its file has created');
  const [names, expected] = [[...members.keys()], config.settings.initialMembers ?? 1];
  if (names.length < expected)
    throw new Error(`only ${names.join(', ')} of ${expected} members can start. See the logs of the others`);
  const different = [...members].find(([, version]) => version !== major);
  if (different) throw new Error(`${different[0]} has PostgreSQL ${different[1]}, and ${config.name} has ${major}`);
  return names;
}

/** Implements `ProbeOtherMembers`. A member that fails answers with the text of its error. */
async function probeOtherMembers(
  config: ServiceSettings,
  major: number,
  needs: InstallationNeeds,
  signal: AbortSignal,
): Promise<ReadonlyMap<string, InstallationSupport>> {
  const names = (await requireMembers(config, major)).filter(name => name !== config.name);
  const answers = await askWaitingMembers(await etcdOptionsWithCurrentCertificates(config), names, needs, signal);
  return new Map(
    names.map(name => {
      const answer = answers.get(name) ?? 'it does not answer';
      if (typeof answer === 'string') throw new Error(`the installation of ${name} could not be checked (${answer})`);
      return [name, answer as InstallationSupport];
    }),
  );
}
