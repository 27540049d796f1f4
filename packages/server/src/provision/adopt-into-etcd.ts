// Adopts a running server as a member of a multi-machine cluster, whose state is in etcd.

import { type ClusterState, UnderstudyError } from '@understudy/core/cluster';
import {
  checkAdoption,
  compareReplicaSettings,
  createAdoptedState,
  type InspectedServer,
} from '@understudy/core/import';
import type { Endpoint } from '@understudy/postgres/client';
import { REPLICATION_ROLE } from '@understudy/postgres/config';
import { probePrimary, readServerWideSettings } from '@understudy/postgres/external';
import { createDirectoryMarker, writeDirectoryMarker } from '../cluster-dir/directory.ts';
import { durabilityFromSettings } from '../cluster-dir/members.ts';
import { clusterPaths } from '../cluster-dir/paths.ts';
import { type ClusterSecrets, readSecrets } from '../cluster-dir/secrets.ts';
import type { ServiceSettings } from '../settings/service.ts';
import { EventLog } from '../status/event-log.ts';
import { EtcdStore } from '../store/etcd/store.ts';
import { type AdoptionReport, type AdoptionStore, type AdoptRequest, adoptServer } from './adopt.ts';
import { buildMemberSpec } from './membership.ts';

/** Adopts the server as this machine's member. Throws UnderstudyError. */
export async function adoptAsClusterMember(config: ServiceSettings, request: AdoptRequest): Promise<AdoptionReport> {
  const paths = clusterPaths(config.settings.data);
  const secrets = await readSecrets(config.secretsPath);
  const store: AdoptionStore = {
    paths,
    secrets,
    configPath: config.configPath,
    configure: async () => config,
    readState: async () => {
      const etcd = await EtcdStore.open(config.etcd, null);
      return etcd && (await etcd.read().finally(() => etcd.close())).state;
    },
    plan: async ({ inspectedServer: server, setup, serverSettings, state, provider }) => {
      const primary = server.replication.kind === 'replica' ? findPrimary(config, secrets, state) : null;
      const clusterPrimary = primary && (await probePrimary(primary));
      const primarySettings =
        primary && clusterPrimary?.kind === 'reachable' ? await readServerWideSettings(primary) : {};
      return {
        findings: [
          ...checkAdoption({ server, options: setup, state, clusterPrimary }),
          ...compareReplicaSettings(serverSettings, primarySettings),
        ],
        steps: describeSteps(config, server),
        prepareDirectory: async () => {
          await writeDirectoryMarker(paths, createDirectoryMarker(config.settings, provider));
          return secrets;
        },
        createCluster: () => createCluster(config, state, server, setup.promisedTerm),
      };
    },
  };
  return await adoptServer(store, config.name, request);
}

/** Writes the cluster's initial state into etcd. */
async function createCluster(
  config: ServiceSettings,
  expected: ClusterState | null,
  { systemId, replication: { timeline } }: InspectedServer,
  promisedTerm: number,
): Promise<void> {
  const { settings, etcd, name } = config;
  const primary = {
    name: settings.cluster,
    spec: buildMemberSpec(config),
    durability: durabilityFromSettings(settings),
    systemId,
    timeline,
    promisedTerm,
    atMs: Date.now(),
  };
  const next = createAdoptedState(expected, primary);
  const store = await EtcdStore.open(etcd, () => next);
  try {
    if (!(await compareAndSwap(store, expected, next)))
      throw new UnderstudyError('adoption-failed', {
        why: 'somebody else has changed the cluster in etcd meanwhile',
      });
  } finally {
    await store.close();
  }
  const emptyState = { ...next, rule: null, proposal: null, members: {} };
  new EventLog(clusterPaths(settings.data).events).appendStateChange(
    emptyState,
    next,
    `The running primary was adopted as ${name}, on timeline ${timeline}.`,
  );
}

/** Returns the endpoint of the replication role on the cluster's primary, if that is another member. */
function findPrimary(config: ServiceSettings, secrets: ClusterSecrets, state: ClusterState | null): Endpoint | null {
  const primary = state?.rule ? state.members[state.rule.primary] : undefined;
  if (!primary || primary.id === config.name) return null;
  const { host, port } = primary;
  return { host, port, user: REPLICATION_ROLE, password: secrets.replication, tls: config.machineTls };
}

/** Writes `next` only if the store still holds `expected`. Returns true if the store holds `next` afterwards. */
async function compareAndSwap(store: EtcdStore, expected: ClusterState | null, next: ClusterState): Promise<boolean> {
  const { revision, state } = await store.read();
  if (JSON.stringify(state) === JSON.stringify(next)) return true;
  return (
    JSON.stringify(state) === JSON.stringify(expected) && (await store.compareAndSwap(revision, next)).kind === 'done'
  );
}

/** Describes the steps of the adoption, in order, for the user. */
function describeSteps(
  { name, settings }: ServiceSettings,
  { replication, settings: { hba_file, config_file } }: InspectedServer,
): readonly string[] {
  const files = [
    `Lines at the end of ${config_file} include the settings of ${name}; the file itself stays as it is.`,
    `Lines at the top of ${hba_file} admit Understudy's own roles; existing rules are kept.`,
    'A reload applies them. Settings that need a restart wait for `understudy cluster restart`.',
  ];
  if (replication.kind === 'primary')
    return [
      'The Understudy roles are created, or their passwords are set.',
      ...files,
      `The cluster ${settings.cluster} is created in etcd with ${name} as its primary, on timeline ${replication.timeline}. Commits wait for no replica yet.`,
    ];
  return [
    `A slot for ${name} is created on the primary.`,
    ...files,
    'It streams from the primary under its new name; the slot that it used before is dropped.',
  ];
}
