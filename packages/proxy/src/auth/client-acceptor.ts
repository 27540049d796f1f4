// Takes a new client connection through TLS, the startup message and authentication, and enforces its role's
// connection limit.

import type { Socket } from 'node:net';
import { performance } from 'node:perf_hooks';
import { setTimeout as sleep } from 'node:timers/promises';
import { type AccessRule, MAX_NAME_BYTES } from '@understudy/core/cluster';
import { isLoopback } from '@understudy/core/routing';
import { isInNetwork } from '@understudy/os';
import type { ClientIdentity, LoginProfile } from '@understudy/router';
import {
  authUnavailableError,
  connectionLimitError,
  invalidStartupParameterError,
  type LoginSettingsResult,
  missingUserError,
  protocolViolationError,
  RouterFailure,
  resolveLoginSettings,
  tooManyFailedLoginsError,
  wrongPasswordError,
} from '@understudy/router';
import { type BackendCancelKey, backend, negotiateProtocol, ProtocolError } from '@understudy/wire';
import type { ProxyOptions } from '../options.ts';
import { authenticatePeer } from '../peers/serve-peer.ts';
import { checkAccess, type LoginRequest } from './access-check.ts';
import { normalizeAddress } from './addresses.ts';
import { type AuthenticationResult, authenticateClient, type LoginProof } from './authenticate.ts';
import type { ClientTls } from './client-tls.ts';
import type { LoginAttempt } from './failed-login-log.ts';
import { type HandshakeResult, performHandshake } from './handshake.ts';
import { IdentityProviders } from './identity-providers.ts';
import { accessDeniedError } from './login-errors.ts';
import { DEFAULT_LOGIN_THROTTLE, LoginThrottle } from './login-throttle.ts';
import { LookupQueue } from './lookup-queue.ts';
import { type ClientAddress, readProxyHeader } from './proxy-protocol.ts';
import type { ScramVerifierStore } from './verifier-store.ts';

/** A client that has authenticated. */
export interface AuthenticatedClient {
  readonly socket: Socket;
  readonly address: ClientAddress;
  readonly identity: ClientIdentity;
  readonly proof: LoginProof;
  readonly database: string;
  /** The server-side properties of the client's role and database, such as their default settings. */
  readonly login: LoginProfile;
  /** The negotiated minor version of protocol 3. */
  readonly protocolMinorVersion: number;
  /** Startup parameters to pass to the servers. Router settings and protocol options are removed. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The router settings requested at login. */
  readonly requestedSettings: Extract<LoginSettingsResult, { ok: true }>;
  /** Bytes received after the last login message. */
  readonly unreadBytes: Buffer;
}

/** The outcome for a new connection. `closed` means that the peer has left or is not a PostgreSQL client. */
export type AcceptResult =
  | ({ readonly kind: 'session' } & AuthenticatedClient)
  | ({ readonly kind: 'replication' } & AuthenticatedClient)
  | { readonly kind: 'cancel'; readonly socket: Socket; readonly key: BackendCancelKey }
  | { readonly kind: 'peer'; readonly socket: Socket }
  | { readonly kind: 'refused'; readonly socket: Socket; readonly attempt: LoginAttempt; readonly error: Error }
  | { readonly kind: 'closed' };

const CLOSED: AcceptResult = { kind: 'closed' };

export interface ClientAcceptorOptions {
  readonly options: ProxyOptions;
  readonly tls: ClientTls | null;
  readonly verifiers: ScramVerifierStore;
  /** Returns the cluster's current access rules, or null if it has none. Throws if they are not known. */
  readonly accessRules: () => readonly AccessRule[] | null;
  /** Current client counts by role. */
  readonly clients: { countByRole(user: string): Promise<number> };
  readonly onRefusedLogin: (address: string, user: string) => void;
}

/** Turns accepted sockets into authenticated clients, within limits on message size and the clients of a role. */
export class ClientAcceptor {
  readonly #options: ProxyOptions;
  #tls: ClientTls | null;
  readonly #verifiers: ScramVerifierStore;
  readonly #clients: ClientAcceptorOptions['clients'];
  readonly #onRefusedLogin: ClientAcceptorOptions['onRefusedLogin'];
  readonly #accessRules: ClientAcceptorOptions['accessRules'];
  readonly #throttle: LoginThrottle;
  readonly #lookups = new LookupQueue();
  readonly #providers: IdentityProviders;

  constructor({ options, tls, verifiers, accessRules, clients, onRefusedLogin }: ClientAcceptorOptions) {
    this.#options = options;
    this.#providers = new IdentityProviders(options);
    this.#tls = tls;
    this.#verifiers = verifiers;
    this.#accessRules = accessRules;
    this.#clients = clients;
    this.#onRefusedLogin = onRefusedLogin;
    this.#throttle = new LoginThrottle({ ...DEFAULT_LOGIN_THROTTLE, delayMs: options.failureDelayMs });
  }

  /** Runs the handshake and authentication. The caller is responsible for the timeout, and closes the socket. */
  async accept(socket: Socket): Promise<AcceptResult> {
    // A client of the Unix socket counts as one from the loopback address. As in PostgreSQL, it is not offered TLS.
    const isUnix = !socket.destroyed && socket.localAddress === undefined;
    const peer = {
      host: isUnix ? '127.0.0.1' : normalizeAddress(socket.remoteAddress ?? ''),
      port: socket.remotePort ?? 0,
    };
    try {
      const header =
        !isUnix && this.#options.trustedProxies.some(network => isInNetwork(peer.host, network))
          ? await readProxyHeader(socket)
          : { source: null, unreadBytes: Buffer.alloc(0) };
      if (header === null) return CLOSED;
      const address = header.source ?? peer;
      const handshake = await performHandshake(socket, isUnix ? null : this.#tls, header.unreadBytes);
      switch (handshake.kind) {
        case 'startup': {
          const isOwn = (host: string): boolean =>
            isLoopback(host) || host === normalizeAddress(socket.localAddress ?? '');
          const isOnThisMachine = isOwn(peer.host) && isOwn(address.host);
          return await this.#login(handshake, address, { isUnixSocket: isUnix, isOnThisMachine });
        }
        case 'peer':
          return await this.#loginPeer(socket, address.host);
        case 'cancel':
          return handshake;
        case 'refused':
          return refuseUnnamed(handshake.socket, address, handshake.failure);
        case 'disconnected':
          return CLOSED;
        default:
          return handshake satisfies never;
      }
    } catch (error) {
      if (!(error instanceof ProtocolError)) throw error;
      return refuseUnnamed(socket, peer, protocolViolationError(error.message));
    }
  }

  /**
   * A peer's key is derived from the router's password, so a wrong one counts as a failed login of the router's role.
   */
  async #loginPeer(plainSocket: Socket, host: string): Promise<AcceptResult> {
    const { router, name, peers } = this.#options;
    const { user } = router;
    const refuse = (error: Error, socket = plainSocket): AcceptResult => ({
      kind: 'refused',
      socket,
      attempt: { host, user, database: '' },
      error,
    });
    const isBlocked = (): boolean => this.#throttle.isBlocked(host, user, performance.now());
    if (name === null && peers.length === 0) return refuse(protocolViolationError('this proxy has no peers'));
    if (isBlocked()) return refuse(tooManyFailedLoginsError());
    // The handshake shows its result at once, so the delay for earlier failures comes first.
    await sleep(this.#throttle.getDelayMs(host, user, performance.now()));
    const transport = this.#tls === null ? plainSocket : await this.#tls.upgradePeer(plainSocket);
    if (transport === null)
      return refuse(accessDeniedError('a peer requires a valid client certificate'), plainSocket.destroy());
    const socket = await authenticatePeer(transport, router, isBlocked);
    if (socket !== 'refused') return socket === null ? CLOSED : { kind: 'peer', socket };
    this.#onRefusedLogin(host, user);
    this.#throttle.recordFailure(host, user, performance.now());
    return refuse(wrongPasswordError(user), plainSocket.destroy());
  }

  async #login(
    handshake: Extract<HandshakeResult, { kind: 'startup' }>,
    address: ClientAddress,
    origin: Pick<LoginRequest, 'isUnixSocket' | 'isOnThisMachine'>,
  ): Promise<AcceptResult> {
    const { socket, parameters } = handshake;
    const user = truncateName(parameters.get('user') ?? '');
    // PostgreSQL also takes an empty name to mean the role's name.
    const database = truncateName(parameters.get('database') || user);
    const attempt = { host: address.host, user, database };
    try {
      const negotiated = negotiateProtocol(handshake.protocolMinorVersion, parameters);
      if (negotiated.mustNotifyClient)
        socket.write(backend.encodeNegotiateProtocolVersion(negotiated.minor, negotiated.unknownOptions));
      const kind = isReplication(parameters.get('replication')) ? 'replication' : 'session';
      if (user === '') throw missingUserError();
      const isPhysicalReplication = kind === 'replication' && parameters.get('replication') !== 'database';
      const hasMachineTls = this.#options.serverTls !== null;
      const request = { ...origin, host: address.host, user, database, socket, isPhysicalReplication, hasMachineTls };
      const result = await this.#authenticate(request, handshake.unreadBytes);
      if (result === null) return CLOSED;
      const { identity, proof, unreadBytes, connectionLimit } = result;
      const login = await this.#lookups
        .run(socket, () => this.#verifiers.addSettingChecks(result.login, [user, database], parameters))
        .catch((error: Error) => Promise.reject(authUnavailableError(error.message)));
      if (socket.destroyed) return CLOSED;
      if (connectionLimit >= 0 && (await this.#clients.countByRole(user)) >= connectionLimit)
        throw connectionLimitError('role', user);
      // The server enforces other limits on backends, but a new client may need none. It sees a walsender itself.
      if (kind === 'session' && login.closedBy !== null)
        throw connectionLimitError(login.closedBy, attempt[login.closedBy === 'role' ? 'user' : 'database']);
      const requestedSettings = resolveLoginSettings(parameters, this.#options, login.routerSettings);
      if (!requestedSettings.ok) throw invalidStartupParameterError(requestedSettings.message);
      const protocolMinorVersion = kind === 'replication' ? 0 : negotiated.minor;
      return {
        kind,
        socket,
        address,
        identity,
        proof,
        database,
        login,
        protocolMinorVersion,
        parameters: filterServerParameters(parameters, kind).set('user', user).set('database', database),
        requestedSettings,
        unreadBytes,
      };
    } catch (error) {
      return { kind: 'refused', socket, attempt, error: error as Error };
    }
  }

  /** Replaces the TLS configuration for new connections. Established connections are not affected. */
  replaceTls(tls: ClientTls | null): void {
    this.#tls = tls;
  }

  /** Records a login that failed on another worker of this proxy. */
  recordLoginFailureFromOtherWorker(address: string, user: string): void {
    this.#throttle.recordFailure(address, user, performance.now());
  }

  async #authenticate(request: LoginRequest, buffered: Buffer): Promise<AuthenticationResult | null> {
    const { socket, host: address, user, database } = request;
    if (this.#throttle.isBlocked(address, user, performance.now())) throw tooManyFailedLoginsError();
    const access = await checkAccess(this.#accessRules(), request, name =>
      this.#lookups.run(socket, () => this.#verifiers.lookupGroups(name)),
    );
    const role = await this.#lookups
      .run(socket, () => this.#verifiers.lookup(user, database))
      .catch((error: Error) => Promise.reject(authUnavailableError(error.message)));
    const needsScram = (access.rule?.method ?? 'scram-sha-256') === 'scram-sha-256' && !role.isFromUsersFile;
    if (needsScram && role.md5Hash !== null) this.#verifiers.warnAboutMd5Role(user);
    const certificateBinding = this.#tls?.channelBinding ?? null;
    const result = await authenticateClient(
      request,
      { access, role, certificateBinding, providers: this.#providers },
      buffered,
    );
    if (result === null) return null;
    const isRefused = result instanceof RouterFailure;
    if (!isRefused && !(await this.#verifiers.isOutdated(result.identity, database))) return result;
    this.#onRefusedLogin(address, user);
    const delayMs = this.#throttle.recordFailure(address, user, performance.now());
    if (delayMs > 0) await sleep(delayMs);
    throw isRefused ? result : wrongPasswordError(user);
  }
}

function refuseUnnamed(socket: Socket, { host }: ClientAddress, error: Error): AcceptResult {
  return { kind: 'refused', socket, attempt: { host, user: '', database: '' }, error };
}

/** Rules and limits must see the same name as the server, which shortens a long one. No character is split. */
function truncateName(name: string): string {
  if (Buffer.byteLength(name) <= MAX_NAME_BYTES) return name;
  return name.slice(0, new TextEncoder().encodeInto(name, new Uint8Array(MAX_NAME_BYTES)).read);
}

function filterServerParameters(
  parameters: ReadonlyMap<string, string>,
  kind: 'session' | 'replication',
): Map<string, string> {
  const isHandledByProxy = (name: string): boolean => name.startsWith('_pq_.') || name.startsWith('understudy.');
  return new Map(
    [...parameters].filter(([name]) => !isHandledByProxy(name) && (kind === 'replication' || name !== 'replication')),
  );
}

const REPLICATION_ON_VALUES: ReadonlySet<string> = new Set(['database', 'true', 'on', 'yes', '1']);
const REPLICATION_OFF_VALUES: ReadonlySet<string> = new Set(['false', 'off', 'no', '0']);

function isReplication(value = 'false'): boolean {
  const lowercase = value.toLowerCase();
  if (REPLICATION_ON_VALUES.has(lowercase)) return true;
  if (REPLICATION_OFF_VALUES.has(lowercase)) return false;
  throw invalidStartupParameterError(
    `invalid value for parameter "replication": "${value}"`,
    'Valid values are: "false", 0, "true", 1, "database".',
  );
}
