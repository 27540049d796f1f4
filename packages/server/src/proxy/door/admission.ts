// Takes a new client connection through TLS, the startup message and authentication, and enforces the connection limits.

import type { Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { backend, type BackendKey, negotiate } from '@understudy/wire';
import { authenticate, type Proven } from './client-login.ts';
import type { ClientTls } from './client-tls.ts';
import {
  invalidAtStartup,
  noServer,
  noUser,
  RouterFailure,
  tooManyClients,
  tooManyClientsOfRole,
  tooManyFailedLogins,
  wrongPassword,
} from '@understudy/router/errors';
import { type Opening, openClient } from './handshake.ts';
import { DEFAULT_PENALTY_RULES, LoginPenalties } from './login-penalties.ts';
import type { ProxyOptions } from '../options.ts';
import { pause } from '../../waiting.ts';
import { type LoginWishes, wishesAtLogin } from '@understudy/router/session/router-state';
import type { LoginFacts } from '@understudy/router/servers/login-facts';
import type { Identity } from '@understudy/router/servers/pool-users';
import type { Secrets } from './secrets.ts';

/** A client that has authenticated. */
export interface Admitted {
  readonly socket: Socket;
  readonly identity: Identity;
  readonly login: LoginFacts;
  /** The negotiated minor version of protocol 3. */
  readonly minor: number;
  /** Startup parameters to pass to the servers. Router settings and protocol options are removed. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The router settings requested at login. */
  readonly asked: Extract<LoginWishes, { ok: true }>;
  /** Bytes received after the last login message. */
  readonly rest: Buffer;
}

/** The outcome for a new connection. With `closed`, the client has been sent any error and disconnected. */
export type Admission =
  | ({ readonly kind: 'session' } & Admitted)
  | ({ readonly kind: 'replication' } & Admitted)
  | { readonly kind: 'cancel'; readonly socket: Socket; readonly key: BackendKey }
  | { readonly kind: 'closed' };

/** Beyond `maxClients`, this many more connections are authenticated, because their roles may be entitled to a reserved slot. */
const MAX_RESERVED_PLACES = 10;

const CLOSED: Admission = { kind: 'closed' };

export interface DoorRequest {
  readonly options: ProxyOptions;
  readonly tls: ClientTls | null;
  readonly secrets: Secrets;
  /** Current client counts, in total and by role. */
  readonly clients: { readonly total: number; totalOfRole(user: string): Promise<number> };
  readonly onRefusedLogin: (address: string, user: string) => void;
}

/** Turns accepted sockets into authenticated clients, within limits on time, message size and number of connections. */
export class Door {
  readonly #options: ProxyOptions;
  #tls: ClientTls | null;
  readonly #secrets: Secrets;
  readonly #clients: DoorRequest['clients'];
  readonly #onRefusedLogin: DoorRequest['onRefusedLogin'];
  readonly #penalties: LoginPenalties;
  /** Connections that have not finished logging in, oldest first. */
  readonly #entering = new Set<Socket>();

  constructor({ options, tls, secrets, clients, onRefusedLogin }: DoorRequest) {
    this.#options = options;
    this.#tls = tls;
    this.#secrets = secrets;
    this.#clients = clients;
    this.#onRefusedLogin = onRefusedLogin;
    this.#penalties = new LoginPenalties({ ...DEFAULT_PENALTY_RULES, delayMs: options.failureDelayMs });
  }

  /** Runs the handshake and authentication. Client misbehavior never causes a rejection; it results in `closed`. */
  async admit(socket: Socket): Promise<Admission> {
    this.#makeRoom();
    this.#entering.add(socket);
    const limit = setTimeout(() => socket.destroy(), this.#options.loginTimeoutMs);
    try {
      const opening = await openClient(socket, this.#tls);
      return opening.kind === 'startup' ? await this.#login(opening) : ended(opening);
    } finally {
      clearTimeout(limit);
      this.#entering.delete(socket);
    }
  }

  /** Stalled logins must not lock other clients out, so at the limit the oldest one is dropped. */
  #makeRoom(): void {
    if (this.#entering.size < this.#options.maxClients) return;
    const [slowest] = this.#entering;
    slowest?.destroy();
    if (slowest !== undefined) this.#entering.delete(slowest);
  }

  async #login(opening: Extract<Opening, { kind: 'startup' }>): Promise<Admission> {
    const { socket, parameters } = opening;
    try {
      const negotiated = negotiate(opening.minor, parameters);
      if (negotiated.mustTell) socket.write(backend.negotiateProtocolVersion(negotiated.minor, negotiated.unknownOptions));
      const kind = isReplication(parameters.get('replication')) ? 'replication' : 'session';
      const user = parameters.get('user');
      if (user === undefined || user === '') throw noUser();
      if (this.#clients.total >= this.#options.maxClients + MAX_RESERVED_PLACES) throw tooManyClients();
      const proven = await this.#prove(socket, user, parameters.get('database') ?? user, opening.rest);
      if (proven === null) return CLOSED;
      const { identity, login, rest, connectionLimit } = proven;
      if (this.#clients.total >= this.#options.maxClients + Math.min(login.reservedPlaces, MAX_RESERVED_PLACES)) throw tooManyClients();
      if (connectionLimit >= 0 && (await this.#clients.totalOfRole(user)) >= connectionLimit) throw tooManyClientsOfRole(user);
      const asked = wishesAtLogin(parameters, this.#options, login.wishes);
      if (!asked.ok) throw invalidAtStartup(asked.message);
      const minor = kind === 'replication' ? 0 : negotiated.minor;
      return { kind, socket, identity, login, minor, parameters: forServers(parameters, kind), asked, rest };
    } catch (error) {
      socket.end((error instanceof RouterFailure ? error : noServer((error as Error).message)).frame());
      return CLOSED;
    }
  }

  /** Replaces the TLS configuration for new connections. Established connections are not affected. */
  useTls(tls: ClientTls | null): void {
    this.#tls = tls;
  }

  /** Records a login that failed on another worker of this proxy. */
  noteFailureElsewhere(address: string, user: string): void {
    this.#penalties.failed(address, user, performance.now());
  }

  async #prove(socket: Socket, user: string, database: string, early: Buffer): Promise<Proven | null> {
    const address = socket.remoteAddress ?? '';
    if (this.#penalties.refuses(address, user, performance.now())) throw tooManyFailedLogins();
    const proven = await authenticate(socket, { user, database }, this.#secrets, this.#tls?.binding ?? null, early);
    if (proven !== 'refused') return proven;
    this.#onRefusedLogin(address, user);
    const delayMs = this.#penalties.failed(address, user, performance.now());
    if (delayMs > 0) await pause(delayMs);
    throw wrongPassword(user);
  }
}

function ended(opening: Exclude<Opening, { kind: 'startup' }>): Admission {
  switch (opening.kind) {
    case 'cancel':
      return opening;
    case 'refused':
      opening.socket.end(opening.failure.frame());
      return CLOSED;
    case 'gone':
      return CLOSED;
    default:
      return opening satisfies never;
  }
}

function forServers(parameters: ReadonlyMap<string, string>, kind: 'session' | 'replication'): ReadonlyMap<string, string> {
  const isOurs = (name: string): boolean => name.startsWith('_pq_.') || name.startsWith('understudy.');
  return new Map([...parameters].filter(([name]) => !isOurs(name) && (kind === 'replication' || name !== 'replication')));
}

const REPLICATES: ReadonlySet<string> = new Set(['database', 'true', 'on', 'yes', '1']);
const REPLICATES_NOT: ReadonlySet<string> = new Set(['false', 'off', 'no', '0']);

function isReplication(value = 'false'): boolean {
  const asked = value.toLowerCase();
  if (REPLICATES.has(asked)) return true;
  if (REPLICATES_NOT.has(asked)) return false;
  throw invalidAtStartup(`invalid value for parameter "replication": "${value}"`, 'Valid values are: "false", 0, "true", 1, "database".');
}
