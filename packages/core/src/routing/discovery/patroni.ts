// Discovers the servers of a Patroni cluster from a response of its REST API.

import { type Address, formatAddress, parseAddress } from '../address.ts';

const PATRONI_PORT = 8008;
/** Patroni 5 lists the member that holds the leader's lock as `promoted` until its promotion has ended. */
const LEADER_ROLES: ReadonlySet<unknown> = new Set(['leader', 'promoted']);

export interface MemberAddress extends Address {
  readonly isLeader?: boolean;
  /** True for a member with the tag `noloadbalance`. */
  readonly withoutReads?: boolean;
}

/**
 * Returns the URLs of `/cluster` for a comma-separated list of `[http[s]://]HOST[:PORT]`.
 * @throws TypeError for any other text.
 */
export function parsePatroniApis(text: string): readonly string[] {
  return text.split(',').map(entry => {
    const [, scheme = 'http'] = /^\s*(\w+):\/\//.exec(entry) ?? [];
    if (scheme !== 'http' && scheme !== 'https') throw new TypeError(`Patroni's API has http or https, not ${scheme}`);
    return `${scheme}://${formatAddress(parseAddress(entry.trim(), PATRONI_PORT))}/cluster`;
  });
}

/**
 * Returns the members' addresses from the body of Patroni's `GET /cluster`, or an empty list if the body has another
 * shape. A member whose Patroni has stopped leaves that list, but its PostgreSQL may run on. The `previous` members
 * therefore stay while the cluster is paused or has no leader.
 */
export function parsePatroniMembers(response: unknown, previous: readonly MemberAddress[] = []): MemberAddress[] {
  const { members, pause } = (response ?? {}) as { members?: unknown; pause?: unknown };
  if (!Array.isArray(members)) return [];
  const listed = members.flatMap(({ host, port, role, tags }) =>
    typeof host === 'string' && Number.isInteger(Number(port))
      ? [{ host, port: Number(port), isLeader: LEADER_ROLES.has(role), withoutReads: Boolean(tags?.noloadbalance) }]
      : [],
  );
  if (
    listed.length === 0 ||
    (!pause && members.some(({ role }) => LEADER_ROLES.has(role) || role === 'standby_leader'))
  )
    return listed;
  const missing = previous.filter(each => !listed.map(formatAddress).includes(formatAddress(each)));
  return [...listed, ...missing.map(each => ({ ...each, isLeader: false }))];
}
