// Administrative queries about the etcd cluster itself: its members and their health.

import { type EtcdCredentials, withGateway } from './gateway.ts';

const ATTEMPT_TIMEOUT_MS = 2000;

/** An entry of etcd's member list (`Member` in rpc.proto). */
export interface EtcdMember {
  readonly ID: string;
  /** Empty until a newly added node has started. */
  readonly name?: string;
  readonly peerURLs: readonly string[];
  /** Empty until the node has started for the first time. */
  readonly clientURLs?: readonly string[];
}

/** Sends a single request to etcd through the given endpoints. Throws `EtcdError`. */
export async function callEtcd<Result>(
  endpoints: readonly string[],
  credentials: EtcdCredentials,
  path: string,
  body: object,
): Promise<Result> {
  const options = { ...credentials, endpoints, attemptTimeoutMs: ATTEMPT_TIMEOUT_MS };
  return await withGateway(options, gateway => gateway.call<Result>(path, body));
}

/** Returns etcd's member list, or null if no node responds. */
export async function listEtcdMembers(
  endpoints: readonly string[],
  credentials: EtcdCredentials,
): Promise<readonly EtcdMember[] | null> {
  if (endpoints.length === 0) return null;
  return await callEtcd<{ members: readonly EtcdMember[] }>(endpoints, credentials, 'cluster/member/list', {}).then(
    ({ members }) => members,
    () => null,
  );
}

/** The health of one etcd node, for display to an operator. */
export interface EtcdNodeStatus {
  readonly name: string;
  readonly url: string;
  readonly role: 'leader' | 'follower' | 'none';
  readonly version: string | null;
  readonly databaseBytes: number | null;
  /** Active alarms, such as `NOSPACE` or `CORRUPT`. */
  readonly alarms: readonly string[];
  /** The reason why the node is not working, or null if it is healthy. */
  readonly trouble: string | null;
}

interface StatusResponse {
  readonly header: { readonly member_id: string };
  readonly version: string;
  readonly dbSize: string;
  readonly leader?: string;
}

/**
 * Queries each node's status directly. If the member list is unavailable, as it is without a quorum, the given
 * endpoints are queried instead.
 */
export async function fetchEtcdNodeStatus(
  endpoints: readonly string[],
  credentials: EtcdCredentials,
): Promise<readonly EtcdNodeStatus[]> {
  const members =
    (await listEtcdMembers(endpoints, credentials)) ??
    endpoints.map(url => ({ ID: '', name: '', peerURLs: [], clientURLs: [url] }));
  const { alarms = [] } = await callEtcd<{ alarms?: readonly { memberID: string; alarm: string }[] }>(
    endpoints,
    credentials,
    'maintenance/alarm',
    {
      action: 'GET',
    },
  ).catch(() => ({ alarms: [] }));
  return await Promise.all(
    members.map(async member => {
      const url = member.clientURLs?.[0] ?? member.peerURLs[0] ?? '';
      const common = {
        name: member.name || '-',
        url,
        alarms: alarms.filter(({ memberID }) => memberID === member.ID).map(({ alarm }) => alarm),
      };
      try {
        const { leader, version, dbSize, header } = await callEtcd<StatusResponse>(
          [url],
          credentials,
          'maintenance/status',
          {},
        );
        const role =
          leader === undefined || leader === '0' ? 'none' : leader === header.member_id ? 'leader' : 'follower';
        return {
          ...common,
          role,
          version,
          databaseBytes: Number(dbSize),
          trouble: role === 'none' ? 'no leader is reachable' : null,
        } as const;
      } catch (error) {
        return {
          ...common,
          role: 'none',
          version: null,
          databaseBytes: null,
          trouble: (error as Error).message,
        } as const;
      }
    }),
  );
}
