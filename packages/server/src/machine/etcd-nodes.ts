// Adds this machine's node to an etcd cluster, or removes the node, through etcd's membership API.

import { UnderstudyError } from '@understudy/core/cluster';
import { readFileSync, writeFileSync } from '@understudy/os/fs';
import { callEtcd, type EtcdCredentials, EtcdError, type EtcdMember, listEtcdMembers } from '@understudy/store/etcd';
import { parseDocument } from 'yaml';
import { type EtcdJoinPlan, formatInitialCluster, planEtcdJoin } from './etcd-join-plan.ts';
import type { EtcdNodeConfig, MachineConfig } from './files.ts';

/**
 * How long a membership change is retried. Retries are needed after the leader has been removed: the remaining nodes
 * refuse further changes until they have elected a new leader and have been connected for a while (etcd's
 * strict-reconfig-check).
 */
const CHANGE_TIMEOUT_MS = 30_000;
const RETRY_MS = 500;

/** Asks the other etcd nodes for the current membership, and decides what this machine's node must do to join them. */
export async function planEtcdJoinFromLiveMembership(
  { etcdNode, etcdEndpoints, credentials }: MachineConfig,
  mayReplace: boolean,
): Promise<EtcdJoinPlan> {
  if (etcdNode === null) return { kind: 'no-change' };
  const otherEndpoints = etcdEndpoints.filter(endpoint => endpoint !== etcdNode.clientUrl);
  return planEtcdJoin(etcdNode, await listEtcdMembers(otherEndpoints, credentials), mayReplace);
}

/**
 * Adds the node to the membership of the running etcd cluster. Then writes that membership into the node's
 * configuration file, so that the node starts as part of the existing cluster. Throws `store-unreachable`.
 */
export async function joinEtcd(
  { etcdEndpoints, credentials }: MachineConfig,
  node: EtcdNodeConfig,
  plan: Extract<EtcdJoinPlan, { kind: 'join-existing' }>,
): Promise<void> {
  const otherEndpoints = etcdEndpoints.filter(endpoint => endpoint !== node.clientUrl);
  await registerEtcdNode(otherEndpoints, credentials, node.peerUrl, plan);
  const members = await listEtcdMembers(otherEndpoints, credentials);
  if (members === null)
    throw new UnderstudyError('store-unreachable', { why: `none of ${otherEndpoints.join(', ')} answers` });
  const document = parseDocument(readFileSync(node.file, 'utf8'));
  document.set('initial-cluster', formatInitialCluster(node, members));
  document.set('initial-cluster-state', 'existing');
  writeFileSync(node.file, document.toString());
}

/** Makes the plan's changes to the membership. Throws `store-unreachable`. */
export async function registerEtcdNode(
  endpoints: readonly string[],
  credentials: EtcdCredentials,
  peerUrl: string,
  { nodeToRemove, mustAdd }: Extract<EtcdJoinPlan, { kind: 'join-existing' }>,
): Promise<void> {
  if (nodeToRemove) await removeEtcdNode(endpoints, credentials, nodeToRemove.ID);
  if (mustAdd)
    await applyMembershipChange(endpoints, credentials, {
      path: 'cluster/member/add',
      body: { peerURLs: [peerUrl] },
      isDone: members => members.some(({ peerURLs }) => peerURLs.includes(peerUrl)),
    });
}

/** Tells the other nodes where to reach the node with this etcd member ID. Throws `store-unreachable`. */
export async function changeEtcdPeerUrl(
  endpoints: readonly string[],
  credentials: EtcdCredentials,
  id: string,
  peerUrl: string,
): Promise<void> {
  await applyMembershipChange(endpoints, credentials, {
    path: 'cluster/member/update',
    body: { ID: id, peerURLs: [peerUrl] },
    isDone: members => members.some(({ ID, peerURLs }) => ID === id && peerURLs.includes(peerUrl)),
  });
}

/** Removes the node with this etcd member ID. Throws `store-unreachable`. */
export async function removeEtcdNode(
  endpoints: readonly string[],
  credentials: EtcdCredentials,
  id: string,
): Promise<void> {
  await applyMembershipChange(endpoints, credentials, {
    path: 'cluster/member/remove',
    body: { ID: id },
    isDone: members => !members.some(({ ID }) => ID === id),
  });
}

interface MembershipChange {
  readonly path: string;
  readonly body: object;
  readonly isDone: (members: readonly EtcdMember[]) => boolean;
}

/**
 * Retries a membership change until it is applied or times out. An attempt whose response was lost may still have
 * succeeded, in which case the next attempt fails with an unpredictable error. The membership is therefore checked
 * after each failure. Throws `store-unreachable`.
 */
async function applyMembershipChange(
  endpoints: readonly string[],
  credentials: EtcdCredentials,
  { path, body, isDone }: MembershipChange,
): Promise<void> {
  const deadlineAtMs = performance.now() + CHANGE_TIMEOUT_MS;
  for (;;) {
    try {
      await callEtcd(endpoints, credentials, path, body);
      return;
    } catch (error) {
      if (!(error instanceof EtcdError)) throw error;
      const members = await listEtcdMembers(endpoints, credentials);
      if (members !== null && isDone(members)) return;
      if (performance.now() > deadlineAtMs)
        throw new UnderstudyError('store-unreachable', { why: error.message }, { cause: error });
      await new Promise(resolve => setTimeout(resolve, RETRY_MS));
    }
  }
}
