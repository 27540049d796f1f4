// Reads from the cluster's HTTP API. The cluster itself, and its faults, come from `pg-understudy/testing`.

import type { TestCluster } from 'pg-understudy/testing';

export interface Member {
  readonly id: string;
  readonly role: string;
  readonly state: string;
  /** The WAL position written (primary) or replayed (replica), in PostgreSQL's text form. Null while it is unknown. */
  readonly replayLsn: string | null;
  readonly simulatedLagMs?: number;
}

interface FailoverTiming {
  readonly totalMs: number | null;
  readonly phases: readonly { readonly name: string; readonly ms: number }[];
}

export async function fetchMembers(cluster: TestCluster): Promise<readonly Member[]> {
  return (await fetchJson<{ members: readonly Member[] }>(cluster, '/status')).members;
}

/** Describes the latest change of the primary, with the phases and times that the cluster has recorded. */
export async function describeLastFailover(cluster: TestCluster): Promise<string> {
  const { terms } = await fetchJson<{ terms: { primary: string; timing: FailoverTiming }[] }>(cluster, '/history');
  const { primary, timing } = terms.at(-1)!;
  if (terms.length === 1 || timing.totalMs === null) return 'No failover has completed';
  const phases = timing.phases.map(({ name, ms }) => `${name} ${ms} ms`).join(', ');
  return `The last failover, to ${primary}, took ${timing.totalMs} ms (${phases})`;
}

async function fetchJson<T>(cluster: TestCluster, path: string): Promise<T> {
  const response = await fetch(new URL(path, cluster.dashboardUrl));
  if (!response.ok) throw new Error(`GET ${path} failed with status ${response.status}`);
  return (await response.json()) as T;
}
