// Discovers the members of a Patroni cluster through its REST API.

import { type Address, formatAddress, parsePatroniMembers } from '@understudy/core/routing';

const POLL_INTERVAL_MS = 2_000;
const RESPONSE_TIMEOUT_MS = 2_000;
const MAX_RESPONSE_BYTES = 4 * 1024 * 1024;

/**
 * Polls Patroni for the addresses of the cluster's members. Its leader only decides between two writable servers:
 * polling the servers directly shows a promotion sooner.
 */
export class PatroniPoller {
  readonly #apiAddresses: readonly Address[];
  #lastMembersKey = '';
  #timer: NodeJS.Timeout | null = null;
  #stopped = false;

  constructor(apiAddresses: readonly Address[]) {
    this.#apiAddresses = apiAddresses;
  }

  /** Calls `onMembers` with the addresses, and again whenever they change. Resolves after the first poll. */
  async start(onMembers: (addresses: readonly Address[]) => void): Promise<void> {
    const addresses = await fetchPatroniMembers(this.#apiAddresses).catch(() => null);
    if (this.#stopped) return;
    const membersKey =
      addresses
        ?.map(each => JSON.stringify(each))
        .sort()
        .join() ?? this.#lastMembersKey;
    if (addresses !== null && membersKey !== this.#lastMembersKey) {
      this.#lastMembersKey = membersKey;
      onMembers(addresses);
    }
    this.#timer = setTimeout(() => void this.start(onMembers), POLL_INTERVAL_MS).unref();
  }

  stop(): void {
    this.#stopped = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
  }
}

/**
 * Queries the given Patroni API addresses in order, and returns the first non-empty list of members. If there is none,
 * rejects with the error from the last address.
 */
export async function fetchPatroniMembers(apiAddresses: readonly Address[]): Promise<readonly Address[]> {
  let failure: Error = new Error('no API is named');
  for (const apiAddress of apiAddresses) {
    try {
      const addresses = parsePatroniMembers(await fetchCluster(apiAddress));
      if (addresses.length > 0) return addresses;
      failure = new Error(`${formatAddress(apiAddress)} names no members`);
    } catch (error) {
      const { message, cause } = error as Error;
      failure = new Error(`${formatAddress(apiAddress)}: ${cause instanceof Error ? cause.message : message}`);
    }
  }
  throw failure;
}

async function fetchCluster(apiAddress: Address): Promise<unknown> {
  const response = await fetch(`http://${formatAddress(apiAddress)}/cluster`, {
    signal: AbortSignal.timeout(RESPONSE_TIMEOUT_MS),
  });
  if (response.status !== 200) throw new Error(`status ${response.status}`);
  const chunks: Uint8Array[] = [];
  let bytes = 0;
  for await (const chunk of response.body ?? []) {
    bytes += (chunk as Uint8Array).length;
    if (bytes > MAX_RESPONSE_BYTES) throw new Error('the answer is too long');
    chunks.push(chunk as Uint8Array);
  }
  return JSON.parse(Buffer.concat(chunks).toString('utf8')) as unknown;
}
