// Chooses all ports of a single-machine cluster together, so that they differ from each other and from those of the
// account's other clusters, running or not.

import type { ClusterState, MemberSpec, Settings } from '@understudy/core/cluster';
import { listServerProcesses } from '@understudy/os';
import { memberPaths } from '@understudy/postgres/formats';
import type { MarkerFileContent } from '../cluster-dir/directory.ts';
import { type ClusterPaths, memberDirectory } from '../cluster-dir/paths.ts';
import { choosePort, isPortFree } from '../cluster-dir/ports.ts';
import type { ProgressListener } from '../cluster-dir/progress.ts';
import { type ClusterPorts, listPortsOfOtherClusters, registerCluster } from '../cluster-dir/registry.ts';
import type { LoadedSettings } from '../settings/load.ts';

/**
 * Chooses and registers the ports. `members` has one for each member of `state`, in its order, or for each member of a
 * new cluster if `state` is null. The caller holds the directory's lock. Throws like `choosePort`.
 */
export async function claimClusterPorts(
  loadedSettings: LoadedSettings,
  paths: ClusterPaths,
  { marker, state }: { readonly marker: MarkerFileContent | null; readonly state: ClusterState | null },
  progress: ProgressListener,
): Promise<ClusterPorts> {
  const { settings, sources, projectDirectory } = loadedSettings;
  const report = (message: string): void => progress({ kind: 'step', step: 'router', state: 'done', message });
  const choose = async (): Promise<ClusterPorts> => {
    const foreignPorts = await listPortsOfOtherClusters(paths.root);
    const existing = Object.values(state?.members ?? {});
    const ownPorts = existing.map(({ port }) => port);
    const { router, http } = await chooseClusterPorts(loadedSettings, marker, ownPorts, foreignPorts);
    if (marker !== null && router !== marker.port && !sources.has('port'))
      report(`port ${marker.port} is taken, so the router moves to ${router}`);
    const members: number[] = [];
    for (const member of state === null ? Array<null>(settings.replicas + 1).fill(null) : existing) {
      if (member !== null && (await canKeepPort(member, paths, foreignPorts))) {
        members.push(member.port);
        continue;
      }
      const request = { port: settings.memberPort, explicit: false, flag: '--member-port' };
      const reserved = new Set([router, http, ...ownPorts, ...members, ...foreignPorts]);
      members.push(await choosePort(member?.host ?? settings.host, request, reserved));
      if (member !== null) report(`port ${member.port} is taken, so ${member.id} moves to ${members.at(-1)}`);
    }
    return { router, http, members };
  };
  const project = (sources.get('data') ?? 'file') === 'file' ? projectDirectory : null;
  const entry = await registerCluster(
    paths.root,
    async () => ({ project, ports: await choose() }),
    why => report(`the ports are not reserved while the cluster is stopped, and it is not listed: ${why}`),
  );
  return entry.ports;
}

/** Chooses and registers the port of a member that is added to a running cluster. Throws like `choosePort`. */
export async function claimMemberPort(
  settings: Settings,
  paths: ClusterPaths,
  usedPorts: readonly number[],
): Promise<number> {
  const request = { port: settings.memberPort, explicit: false, flag: '--member-port' };
  let port = 0;
  await registerCluster(
    paths.root,
    async entry => {
      port = await choosePort(
        settings.host,
        request,
        new Set([...usedPorts, ...(await listPortsOfOtherClusters(paths.root))]),
      );
      return entry && { ...entry, ports: { ...entry.ports, members: [...new Set([...entry.ports.members, port])] } };
    },
    // The start of the cluster has reported that the registry cannot be written.
    () => undefined,
  );
  return port;
}

/** A server that has outlived its supervisor holds the port itself. */
async function canKeepPort(
  { id, host, port }: MemberSpec,
  paths: ClusterPaths,
  foreignPorts: ReadonlySet<number>,
): Promise<boolean> {
  if (!foreignPorts.has(port) && (await isPortFree(host, port).catch(() => true))) return true;
  return (await listServerProcesses(memberPaths(memberDirectory(paths, id)).dataDirectory)).length > 0;
}

/**
 * Chooses the ports of the router and the HTTP API. An explicitly configured port must be free and not one of
 * `memberPorts`, or `port-taken` is thrown. Any other port is the first free one outside `foreignPorts`, counting up
 * from the port of the previous run, or from the default on the first run.
 */
export async function chooseClusterPorts(
  { settings, sources }: LoadedSettings,
  marker: MarkerFileContent | null,
  memberPorts: readonly number[] = [],
  foreignPorts: ReadonlySet<number> = new Set(),
): Promise<Pick<ClusterPorts, 'router' | 'http'>> {
  const isExplicit = (key: 'port' | 'httpPort' | 'memberPort'): boolean => sources.has(key) && settings[key] !== 0;
  const explicitPorts = (['port', 'httpPort', 'memberPort'] as const).filter(isExplicit).map(key => settings[key]);
  const choose = (key: 'port' | 'httpPort', host: string, flag: string, taken: readonly number[]): Promise<number> =>
    isExplicit(key)
      ? choosePort(host, { port: settings[key], explicit: true, flag }, new Set(taken))
      : choosePort(
          host,
          { port: marker?.[key] ?? settings[key], explicit: false, flag },
          new Set([...taken, ...foreignPorts, ...explicitPorts]),
        );
  const router = await choose('port', settings.host, '--port', memberPorts);
  return { router, http: await choose('httpPort', settings.httpHost, '--http-port', [...memberPorts, router]) };
}

/** Returns the state with the ports that `claimClusterPorts` has chosen for its members. */
export function withMemberPorts(state: ClusterState, { members: ports }: ClusterPorts): ClusterState {
  const members = Object.values(state.members).map((spec, i) => [spec.id, { ...spec, port: ports[i]! }] as const);
  return { ...state, members: Object.fromEntries(members) };
}
