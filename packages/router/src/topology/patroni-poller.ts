// Discovers the members of a Patroni cluster through its REST API.

import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { type MemberAddress, parsePatroniMembers } from '@understudy/core/routing';
import { readFile } from '@understudy/os/fs';

const POLL_INTERVAL_MS = 2_000;
const RESPONSE_TIMEOUT_MS = 2_000;
const MAX_RESPONSE_BYTES = 4 * 1024 * 1024;

export interface PatroniConfig {
  /** The result of `parsePatroniApis`. */
  readonly apis: readonly string[];
  /** The paths of PEM files for HTTPS. Each request reads them, so that they can be renewed. */
  readonly tlsFiles?: Readonly<Record<'ca' | 'cert' | 'key', string | undefined>>;
}

/**
 * Polls Patroni for the addresses of the cluster's members. Its leader only decides between two writable servers:
 * polling the servers directly shows a promotion sooner.
 */
export class PatroniPoller {
  /** Why no API has answered the last poll, or null. */
  failure: string | null = null;
  readonly #config: PatroniConfig;
  #members: readonly MemberAddress[] = [];
  #timer: NodeJS.Timeout | null = null;
  #stopped = false;

  constructor(config: PatroniConfig) {
    this.#config = config;
  }

  /** Calls `onMembers` with the addresses, and again whenever they change. Resolves after the first poll. */
  async start(onMembers: (addresses: readonly MemberAddress[]) => void): Promise<void> {
    const previous = this.#members;
    try {
      this.#members = await fetchPatroniMembers(this.#config, previous);
      this.failure = null;
    } catch (error) {
      this.failure = (error as Error).message;
    }
    if (this.#stopped) return;
    if (JSON.stringify(this.#members) !== JSON.stringify(previous)) onMembers(this.#members);
    this.#timer = setTimeout(() => void this.start(onMembers), POLL_INTERVAL_MS).unref();
  }

  stop(): void {
    this.#stopped = true;
    if (this.#timer !== null) clearTimeout(this.#timer);
  }
}

/**
 * Queries the APIs in order, and returns the first non-empty result of `parsePatroniMembers`. If there is none, rejects
 * with the error from the last API.
 */
export async function fetchPatroniMembers(
  { apis, tlsFiles }: PatroniConfig,
  previous: readonly MemberAddress[] = [],
): Promise<readonly MemberAddress[]> {
  let failure = 'no API is named';
  for (const url of apis) {
    try {
      const addresses = parsePatroniMembers(await fetchCluster(url, tlsFiles), previous);
      if (addresses.length > 0) return addresses;
      failure = `${url} names no members`;
    } catch (error) {
      const { message, cause, code } = error as NodeJS.ErrnoException;
      failure = `${url}: ${cause instanceof Error ? cause.message : message.trim() || code}`;
    }
  }
  throw new Error(failure);
}

async function fetchCluster(url: string, tlsFiles: PatroniConfig['tlsFiles']): Promise<unknown> {
  const usesTls = url.startsWith('https:');
  const { get } = usesTls ? await import('node:https') : await import('node:http');
  const paths = usesTls && tlsFiles ? [tlsFiles.ca, tlsFiles.cert, tlsFiles.key ?? tlsFiles.cert] : [];
  const [ca, cert, key] = await Promise.all(paths.map(async path => path && (await readFile(path, 'utf8'))));
  const options = { ca, cert, key, agent: false, signal: AbortSignal.timeout(RESPONSE_TIMEOUT_MS) };
  // An error after the headers also ends the body.
  const request = get(url, options).on('error', () => undefined);
  const [response] = (await once(request, 'response')) as [IncomingMessage];
  let body = '';
  for await (const text of response.setEncoding('utf8'))
    if ((body += text).length > MAX_RESPONSE_BYTES) throw new Error('the answer is too long');
  if (response.statusCode !== 200) throw new Error(`status ${response.statusCode}`);
  return JSON.parse(body) as unknown;
}
