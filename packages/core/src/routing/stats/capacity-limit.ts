// Decides which resource limits a cluster's throughput, so that an operator knows what to add.

import type { MemberId } from '../../cluster/member.ts';

/** The load of one or more workers in the last few seconds. */
export interface RouterLoad {
  readonly workers: number;
  /** The workers whose event loop was almost never idle. */
  readonly saturatedWorkers: number;
  /** The largest share of time, from 0 to 1, for which the event loop of a worker was busy. */
  readonly maxUtilization: number;
  /** The longest time by which a worker's timer was late. */
  readonly maxDelayMs: number;
  /** By member: the average number of statements that ran there. */
  readonly running: Readonly<Record<MemberId, number>>;
  /** By member: the average number of clients that waited for a connection to it in a pool that was not growing. */
  readonly waiting: Readonly<Record<MemberId, number>>;
  /** The average number of statements that ran on the primary. Reads in a writing transaction count as writes. */
  readonly onPrimary: { readonly reads: number; readonly writes: number };
}

/** From this utilization on, clients mostly wait for the worker itself. */
export const SATURATED_UTILIZATION = 0.9;
/** A server is saturated if, on average, this many of its processes wait for a CPU or a disk. */
export const SATURATED_WAITING_PROCESSES = 0.6;
/** If fewer clients than this wait for a resource on average, more of it would not raise the throughput. */
const MIN_WAITING_CLIENTS = 0.5;

export interface CapacityLimit {
  readonly resource: 'routers' | 'replicas' | 'primary-writes' | 'pool';
  /** One sentence that names the resource and the remedy. */
  readonly message: string;
}

export interface ServerLoad {
  readonly id: MemberId;
  readonly role: 'primary' | 'replica';
  /** The average number of its processes that wait for a CPU or a disk. */
  readonly waitingProcesses: number;
}

/**
 * Returns the resource for which the most clients wait, or null if none is saturated. A saturated worker comes first,
 * because it makes the servers seem slow as well. A full pool counts only if its server could do more.
 *
 * @param pinnedShare The fraction of the connections to the primary that pinned clients hold.
 */
export function findCapacityLimit(
  load: RouterLoad,
  servers: readonly ServerLoad[],
  pinnedShare = 0,
): CapacityLimit | null {
  const { workers, saturatedWorkers, running, waiting } = load;
  if (saturatedWorkers > 0)
    return {
      resource: 'routers',
      message: `The routers are the limit (${saturatedWorkers} of ${workers} workers fully busy): raise proxy.workers where cores are idle, or add proxies.`,
    };
  const sum = (group: readonly ServerLoad[], counts: RouterLoad['running']): number =>
    group.reduce((total, { id }) => total + (counts[id] ?? 0), 0);
  const isSaturated = ({ waitingProcesses }: ServerLoad): boolean => waitingProcesses >= SATURATED_WAITING_PROCESSES;
  const replicas = servers.filter(server => server.role === 'replica' && isSaturated(server));
  const primary = servers.filter(server => server.role === 'primary' && isSaturated(server));
  const pooled = servers.filter(server => !isSaturated(server) && waiting[server.id]);
  const candidates: readonly (readonly [clients: number, describe: () => CapacityLimit])[] = [
    [sum(replicas, running) + sum(replicas, waiting), () => describeReplicas(replicas)],
    [sum(primary, running) + sum(primary, waiting), () => describePrimary(primary[0]!, load)],
    [sum(pooled, waiting), () => describePool(pooled, pinnedShare)],
  ];
  const [clients, describe] = candidates.reduce((most, each) => (each[0] > most[0] ? each : most));
  return clients >= MIN_WAITING_CLIENTS ? describe() : null;
}

const listIds = (servers: readonly ServerLoad[]): string => servers.map(({ id }) => id).join(', ');

const describeReplicas = (replicas: readonly ServerLoad[]): CapacityLimit => ({
  resource: 'replicas',
  message: `The replicas are the limit (reads wait for CPU or disk on ${listIds(replicas)}): add a replica on another machine.`,
});

function describePool(servers: readonly ServerLoad[], pinnedShare: number): CapacityLimit {
  const remedy =
    pinnedShare > 0.5 && servers.every(({ role }) => role === 'primary')
      ? 'pinned clients hold most connections, so use fewer of them, or raise max_connections and any proxy.maxServerConnections or limit of the role or database that is set'
      : 'shorten transactions and lock waits, or raise proxy.poolSize, proxy.maxServerConnections or the limit of the role or database';
  return {
    resource: 'pool',
    message: `A pool is the limit (clients wait for a connection to ${listIds(servers)}, which could do more): ${remedy}.`,
  };
}

function describePrimary({ id }: ServerLoad, { onPrimary }: RouterLoad): CapacityLimit {
  return onPrimary.reads > onPrimary.writes
    ? {
        resource: 'replicas',
        message: `Reads on the primary are the limit (they wait for CPU or disk on ${id}): add a replica on another machine, or remove the reasons why they run there.`,
      }
    : {
        resource: 'primary-writes',
        message: `The primary's writes are the limit (they wait for CPU or disk on ${id}): replicas will not help, so give it a faster machine or write less.`,
      };
}
