// Prepares the directory of a single-machine cluster before the supervisor starts: validates the settings, takes the lock, cleans up after crashes, and creates or loads the state and the secrets.

import { existsSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { SUPERUSER } from '../postgres/credentials.ts';
import { type ClusterState, type MemberSpec, type Settings, UnderstudyError } from '@understudy/core/cluster';
import { type Account, giveTo } from '../postgres/account.ts';
import { memberPaths } from '../postgres/layout.ts';
import { bytesOfCopy } from '../archive/room.ts';
import type { Recovered } from '../archive/restore-moment.ts';
import { removeMember } from '../postgres/remove-member.ts';
import type { ServerSpec } from '../postgres/replication.ts';
import { DEFAULT_SETTINGS } from '../postgres/settings.ts';
import { refusalOfSettings } from '../postgres/settings-check.ts';
import type { Provider } from '../postgres/provider.ts';
import type { LoadedSettings } from '../settings/load.ts';
import { writeDurably } from '../store/durable-file.ts';
import { EmbeddedStore } from '../store/embedded.ts';
import {
  hasCluster,
  hasMemberData,
  inspectDirectory,
  makeFolder,
  type Marker,
  requireSpace,
  requireVersion,
  writeMarker,
} from './directory.ts';
import { requireCompleteAdoption } from './adopted-server.ts';
import { archiveSpec, requireOwnArchive } from './archive.ts';
import { forgetFollowing } from './following-file.ts';
import { undoExchange } from './exchange.ts';
import { type DirectoryLock, lockDirectory, lockHolder } from './lock.ts';
import { durabilityOf, initialState, newMember } from './members.ts';
import { chooseWay } from './copied-server.ts';
import { findOrigin, type FoundOrigin, type Origin, restoreOrigin, titleOf } from './origin.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from './paths.ts';
import { choosePort } from './ports.ts';
import { findPrograms, type Programs, settingsOfPrograms } from './programs.ts';
import type { ProgressListener } from './progress.ts';
import { createSecrets, readSecrets, type Secrets } from './secrets.ts';
import { dropBroughtBack } from './set-back.ts';
import { forgetStartAgain } from './start-again.ts';
import { refreshedStandby, requireSource, standbyOf, standbyState } from './standby-source.ts';

/** A validated and locked cluster directory, with everything needed to run the cluster. */
export interface PreparedCluster {
  readonly paths: ClusterPaths;
  readonly lock: DirectoryLock;
  readonly store: EmbeddedStore;
  readonly secrets: Secrets;
  readonly provider: Provider;
  readonly account: Account | null;
  readonly ports: { readonly router: number; readonly http: number };
  readonly created: boolean;
  /** Where recovery ended, for a new cluster restored from an archive; otherwise null. */
  readonly restored: Recovered | null;
}

export interface Beginning {
  /** The source of a new cluster's initial data; null for an empty cluster. */
  readonly origin: Origin | null;
  readonly progress: ProgressListener;
  /** Aborts the import of a server, which may take hours. */
  readonly signal?: AbortSignal;
}

/** Resumes an existing cluster or creates the files of a new one. For a new cluster all checks run before the first write, so invalid input changes nothing. Existing state is read only under the lock, because another supervisor could still change it before. If there is an origin, the first member's data is created from it. Throws UnderstudyError. */
export async function prepareCluster(
  loaded: LoadedSettings,
  directory: string,
  beginning: Beginning = { origin: null, progress: () => undefined },
): Promise<PreparedCluster> {
  const { origin } = beginning;
  const paths = clusterPaths(directory);
  if (origin !== null && hasCluster(paths)) throw new UnderstudyError('restore-into-existing', { path: paths.root });
  if (origin === null && existsSync(paths.copying) && !existsSync(paths.state))
    throw new UnderstudyError('copy-unfinished', { path: paths.root, server: readFileSync(paths.copying, 'utf8').trim() });
  const present = inspectDirectory(paths);
  requireCompleteAdoption(paths);
  const isNew = present.kind === 'new';
  const seen = origin === null ? null : await findOrigin(origin);
  const server = seen?.kind === 'server' ? seen.server : null;
  const made = present.kind === 'ours' ? settingsOfPrograms(loaded, present.marker) : loaded.settings;
  const wanted = { ...made, postgresMajor: made.postgresMajor ?? server?.major ?? null };
  const programs = await findPrograms(wanted, beginning.progress);
  const found = seen?.kind === 'server' ? { ...seen, server: await chooseWay(seen.server, seen.isFollowed, programs) } : seen;
  const { version } = programs.provider;
  await requireSettings(programs, loaded.settings, loaded.configPath);
  requireVersion(paths, version.major, version.text);
  if (isNew || server !== null) requireSpace(paths.root, loaded.settings.replicas + 1, server?.bytes ?? 0);
  if (found?.kind === 'archive') requireSpace(paths.root, 1, await bytesOfCopy(found.archive, found.plan));
  if (isNew) {
    if (loaded.settings.standby.of !== null) await requireSource(loaded.settings, programs.provider, origin);
    await requireOwnArchive(archiveSpec(undefined, loaded.settings));
    await choosePorts(loaded, null);
  }
  for (const folder of [paths.root, paths.run, paths.log]) makeFolder(folder);
  const lock = lockDirectory(paths.lock);
  try {
    // Clean up after a killed supervisor or an interrupted restore.
    forgetFollowing(paths);
    forgetStartAgain(paths);
    undoExchange(paths);
    if (lockHolder(paths.restoring) === null) await dropBroughtBack(paths);
    return { paths, lock, ...programs, ...(await takeUp({ ...loaded, settings: wanted }, paths, programs, found, beginning)) };
  } catch (error) {
    lock.release();
    throw error;
  }
}

async function takeUp(
  loaded: LoadedSettings,
  paths: ClusterPaths,
  { provider, account }: Programs,
  origin: FoundOrigin | null,
  { progress, signal }: Beginning,
): Promise<Pick<PreparedCluster, 'store' | 'secrets' | 'ports' | 'created' | 'restored'>> {
  const { settings } = loaded;
  const content = inspectDirectory(paths);
  const marker = content.kind === 'ours' ? content.marker : null;
  const created = marker === null || !existsSync(paths.state);
  if (created && existsSync(paths.copying)) await removeMembers(paths);
  if (created && hasMemberData(paths)) throw new UnderstudyError('state-corrupt', { path: paths.state, why: 'it is missing' });
  const known = created ? null : { store: EmbeddedStore.open(paths.state), secrets: readSecrets(paths.secrets) };
  const ports = await choosePorts(loaded, marker);
  // From here on, a start without this origin would create an empty cluster. The marker prevents that.
  if (created && origin !== null) writeDurably(paths.copying, `${titleOf(origin)}\n`);
  writeMarker(paths, {
    schema: 1,
    cluster: marker?.cluster ?? settings.cluster,
    createdAtMs: marker?.createdAtMs ?? Date.now(),
    provider: settings.provider,
    ...(settings.binDir !== null && { binDir: settings.binDir }),
    major: provider.version.major,
    port: ports.router,
    httpPort: ports.http,
  });
  makeFolder(paths.members);
  if (known) {
    await refresh(known.store, loaded, paths.root);
    return { ...known, ports, created, restored: null };
  }
  const secrets = createSecrets(paths.secrets, SUPERUSER, standbyOf(settings).secrets);
  const state = { ...(await firstState(settings, ports)), ...standbyState(settings), archive: archiveSpec(undefined, loaded.settings) };
  const context = { progress, timeline: null, paths, ...(signal && { signal }) };
  const restored =
    origin === null
      ? null
      : await restoreOrigin(await specOfFirst(state, settings, { paths, secrets, provider, account }), origin, context);
  const store = EmbeddedStore.create(paths.state, state);
  rmSync(paths.copying, { force: true });
  return { store, secrets, ports, created, restored };
}

/** Removes the member directories that an interrupted copy left behind. */
async function removeMembers({ members }: ClusterPaths): Promise<void> {
  if (existsSync(members)) for (const id of readdirSync(members)) await removeMember(join(members, id));
}

/** Creates the directory of the first member, which receives the data. The cluster then bootstraps from the member that has data. */
async function specOfFirst(
  state: ClusterState,
  { postgres: operator }: Settings,
  { paths, secrets, provider, account }: Pick<PreparedCluster, 'paths' | 'secrets' | 'provider' | 'account'>,
): Promise<ServerSpec> {
  const [first] = Object.values(state.members);
  const directory = memberDirectory(paths, first!.id);
  makeFolder(directory);
  await giveTo(account, directory);
  const settings = { ...DEFAULT_SETTINGS, operator, port: first!.port, listenAddress: first!.host };
  const { superuser, superuserRole, replication, router } = secrets;
  return { provider, account, paths: memberPaths(directory), settings, credentials: { superuser, superuserRole, replication, router } };
}

/** Throws `bad-config` if PostgreSQL rejects the `postgres` settings, since it would not start with them. */
export async function requireSettings({ provider, account }: Programs, settings: Settings, file: string | null): Promise<void> {
  const why = await refusalOfSettings(provider, account, settings.postgres);
  if (why !== null) throw new UnderstudyError('bad-config', { path: file ?? 'of `postgres`', why: `postgres: ${why}` });
}

/** Chooses the ports of the router and the API: as configured, else as last time, else the next free ones. Throws `port-taken`. */
export async function choosePorts({ settings, sources }: LoadedSettings, marker: Marker | null): Promise<PreparedCluster['ports']> {
  const wish = (key: 'port' | 'httpPort', last: number | undefined, flag: string) => {
    const explicit = sources.has(key);
    return { port: explicit ? settings[key] : (last ?? settings[key]), explicit, flag };
  };
  const router = await choosePort(settings.host, wish('port', marker?.port, '--port'), new Set());
  const http = await choosePort(settings.httpHost, wish('httpPort', marker?.httpPort, '--http-port'), new Set([router]));
  return { router, http };
}

/** Builds the state of a new single-machine cluster, with a free port for each member. */
export async function firstState(settings: Settings, ports: PreparedCluster['ports']): Promise<ClusterState> {
  const taken = new Set([ports.router, ports.http]);
  const members: MemberSpec[] = [];
  for (let i = 1; i <= settings.replicas + 1; i++) {
    const port = await choosePort(settings.host, { port: settings.memberPort, explicit: false, flag: 'memberPort' }, taken);
    taken.add(port);
    members.push(newMember(`n${i}`, settings.host, port));
  }
  return initialState(settings.cluster, members, durabilityOf(settings));
}

/** Applies explicitly given durability, archive and standby settings to an existing cluster's state. */
async function refresh(store: EmbeddedStore, loaded: LoadedSettings, path: string): Promise<void> {
  const { settings, sources } = loaded;
  const { revision, state } = store.current;
  const standby = refreshedStandby(state, settings, sources.get('standby.of'), path);
  const wished = durabilityOf(settings);
  const durability = {
    mode: sources.has('durability') ? wished.mode : state.durability.mode,
    acks: sources.has('acks') ? wished.acks : state.durability.acks,
    whenAlone: sources.has('whenAlone') ? wished.whenAlone : state.durability.whenAlone,
    acksFrom: sources.has('acksFrom') ? wished.acksFrom : state.durability.acksFrom,
    maxLossBytes: sources.has('maxLossBytes') ? wished.maxLossBytes : state.durability.maxLossBytes,
  };
  const archive = archiveSpec(state.archive, settings);
  if (archive?.to !== state.archive?.to) await requireOwnArchive(archive);
  const next = { ...state, durability, ...(archive ? { archive } : {}), ...(standby ? { standby } : {}) };
  if (JSON.stringify(next) !== JSON.stringify(state)) await store.change(revision, next);
}
