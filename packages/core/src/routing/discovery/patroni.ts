// Discovers the servers of a Patroni cluster from a response of its REST API.

import type { Address } from '../address.ts';

/** The default port of Patroni's REST API. */
export const PATRONI_PORT = 8008;

export interface MemberAddress extends Address {
  readonly isLeader?: boolean;
}

/**
 * Returns the members' addresses from the body of Patroni's `GET /cluster`, or an empty list if the body has another
 * shape.
 */
export function parsePatroniMembers(response: unknown): MemberAddress[] {
  const members = (response as { members?: unknown } | null)?.members;
  if (!Array.isArray(members)) return [];
  return members.flatMap((member: { host?: unknown; port?: unknown; role?: unknown }) => {
    const port = Number(member.port);
    return typeof member.host === 'string' && Number.isInteger(port)
      ? [{ host: member.host, port, isLeader: member.role === 'leader' }]
      : [];
  });
}
