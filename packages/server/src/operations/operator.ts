// Implements the interface behind the HTTP API: serves status and events, and dispatches each requested operation to
// the module that runs it. The supervisor and the member service both use it.

import {
  type ClusterEvent,
  type ClusterState,
  formatSourceHosts,
  type Settings,
  type SourceSpec,
  UnderstudyError,
} from '@understudy/core/cluster';
import {
  type MemberMoveRequest,
  type PromotionCheck,
  type PromotionOptions,
  type RestartStep,
} from '@understudy/core/failover';
import type { StatementSample, Topology } from '@understudy/core/routing';
import type {
  ClusterFacade,
  ClusterLoad,
  OperationRequest,
  OperationResult,
  RestartRequest,
  UrlRole,
} from '../api/facade.ts';
import { OPERATIONS_REQUIRING_PRIMARY } from '../api/plan.ts';
import { StatusSampler } from '../api/status-samples.ts';
import type { StatusDocument, StatusSample } from '../api/types.ts';
import { type AdoptedServer, protectAdoptedServer, readAdoptedServer } from '../cluster-dir/adopted-server.ts';
import { type ClusterPaths, clusterPaths } from '../cluster-dir/paths.ts';
import type { ClusterSecrets } from '../cluster-dir/secrets.ts';
import type { TlsFilePaths } from '../postgres/client/tls-files.ts';
import { listSwitchoverWarnings } from '../postgres/instance/unlogged.ts';
import { checkSourceCluster, parseSourceOption, readSourcePassword } from '../provision/standby-source.ts';
import { ClusterLoadCache, type InfrastructureProbes } from '../status/load-cache.ts';
import { Tour } from '../tour/tour.ts';
import { ConnectionUrls } from './connection-urls.ts';
import { OperationContext, type OperationContextDeps } from './context.ts';
import { moveMember } from './member-move.ts';
import { PrimaryChanger } from './primary-change.ts';
import { findReleaseError, releaseAdoptedServer, releaseMembers } from './release.ts';
import { addReplica, type MemberPlacement, removeReplica } from './replica-operations.ts';
import { RollingRestart } from './rolling-restart.ts';
import { demote, findDemotionBlocker, promote, requirePromotion } from './standby-operations.ts';

export interface OperatorDeps extends OperationContextDeps {
  readonly secrets: () => ClusterSecrets;
  readonly settings: Settings;
  /** The major version of the PostgreSQL binaries. */
  readonly major: number;
  /** The cluster directory on this machine. */
  readonly directory: string;
  /** This machine's certificate, for servers on other machines. Null if those connections are not encrypted. */
  readonly machineTls: TlsFilePaths | null;
  /** Access to the certificate files and to etcd's status, which are reported together with the servers' load. */
  readonly dependencies: InfrastructureProbes;
  /** Returns the address that clients connect to. */
  readonly router: () => { readonly host: string; readonly port: number };
  readonly newMembers: MemberPlacement;
  readonly topology: () => Topology;
  readonly stop: () => void;
  readonly watchStatements: (listener: (sample: StatementSample) => void) => () => void;
}

/** Executes an administrator's requests. A request is typically written to the cluster state, and this class then waits for the agents to carry it out. */
export class Operator implements ClusterFacade {
  readonly tour: Tour;
  readonly adopted: AdoptedServer | null;
  readonly #paths: ClusterPaths;
  readonly #deps: OperatorDeps;
  readonly #context: OperationContext;
  readonly #urls: ConnectionUrls;
  readonly #primaryChange: PrimaryChanger;
  readonly #samples: StatusSampler;
  readonly #restarts: RollingRestart;
  readonly #loads: ClusterLoadCache;

  constructor(deps: OperatorDeps) {
    this.#deps = deps;
    this.#paths = clusterPaths(deps.directory);
    this.adopted = readAdoptedServer(this.#paths);
    this.#samples = new StatusSampler(deps.status);
    this.#context = new OperationContext(deps);
    this.#urls = new ConnectionUrls(deps);
    this.#primaryChange = new PrimaryChanger(this.#context, deps.events, () => this.#urls.primaryEndpoint());
    this.#restarts = new RollingRestart(this.#context, this.#primaryChange);
    this.#loads = new ClusterLoadCache({
      servers: () =>
        this.status().members.flatMap(member =>
          member.state === 'running' ? [[member.id, this.#urls.memberEndpoint(member)] as const] : [],
        ),
      major: deps.major,
      directory: deps.directory,
      ...deps.dependencies,
    });
    this.tour = new Tour(this, deps.newMembers.where);
  }

  get newMembers(): 'here' | 'elsewhere' {
    return this.#deps.newMembers.where;
  }

  get token(): string {
    return this.#deps.secrets().token;
  }

  status(): StatusDocument {
    return this.#deps.status();
  }

  samples(): readonly StatusSample[] {
    return this.#samples.all;
  }

  /** Stops sampling the status. */
  close(): void {
    this.#samples.stop();
  }

  state(): ClusterState {
    return this.#context.state;
  }

  topology(): Topology {
    return this.#deps.topology();
  }

  eventsAfter(afterId: number, limit: number): readonly ClusterEvent[] {
    return this.#deps.events.after(afterId, limit);
  }

  subscribe(listener: (event: ClusterEvent) => void): () => void {
    return this.#deps.events.subscribe(listener);
  }

  watchStatements(listener: (sample: StatementSample) => void): () => void {
    return this.#deps.watchStatements(listener);
  }

  url(role: 'router' | 'primary' | 'replica'): string {
    return this.#urls.url(role);
  }

  currentUrl(role: UrlRole): Promise<string> {
    return this.#urls.currentUrl(role);
  }

  load(): Promise<ClusterLoad> {
    return this.#loads.read(performance.now());
  }

  async losses(): Promise<readonly string[]> {
    const primary = this.#urls.primaryEndpoint();
    return primary === null
      ? []
      : await listSwitchoverWarnings(primary).catch((error: Error) => [
          `Cannot find out what would be lost: ${error.message}.`,
        ]);
  }

  async perform(request: OperationRequest, timeoutMs: number): Promise<OperationResult> {
    this.#refuseInStandby(request);
    switch (request.kind) {
      case 'switchover':
      case 'failover':
        return this.#primaryChange.run(request, timeoutMs);
      case 'pause':
        await this.#context.updateState(
          state => ({ ...state, paused: state.paused ?? { atMs: Date.now() } }),
          'An operator paused the cluster.',
        );
        return this.#context.result('The cluster is paused: there are no automatic actions.');
      case 'resume':
        await this.#context.updateState(resumed, 'An operator resumed the cluster.');
        return this.#context.result('Automatic actions are on again.');
      case 'add-replica':
        return addReplica(
          this.#context,
          this.#deps.newMembers,
          this.#deps.settings,
          { applyDelayMs: request.applyDelayMs ?? 0, follows: request.follows ?? null },
          timeoutMs,
        );
      case 'remove-replica':
        if (request.id === this.adopted?.member) protectAdoptedServer(this.#paths, 'replica remove');
        return removeReplica(this.#context, request.id, null, timeoutMs);
      case 'restart':
      case 'upgrade':
        return this.#restarts.run(request, timeoutMs);
      case 'move':
        return this.#move(request, timeoutMs);
      case 'release':
        return this.#release(timeoutMs);
      case 'promote':
        return promote(this.#context, request, timeoutMs);
      case 'demote':
        protectAdoptedServer(this.#paths, 'demote');
        return demote(
          this.#context,
          parseSourceOption(request.standbyOf),
          (source, slot) => this.#checkSource(source, slot),
          timeoutMs,
        );
      case 'shutdown':
        setImmediate(() => this.#deps.stop());
        return this.#context.result('The cluster is stopping.');
      default:
        return request satisfies never;
    }
  }

  restartSteps(request: RestartRequest): readonly RestartStep[] {
    return this.#restarts.plan(request);
  }

  promotion(options: PromotionOptions): Extract<PromotionCheck, { kind: 'ready' }> {
    return requirePromotion(this.state(), this.#context.reports, options);
  }

  checkDemotion(standbyOf: string): void {
    protectAdoptedServer(this.#paths, 'demote');
    if (this.state().paused) throw new UnderstudyError('cluster-paused');
    const why = findDemotionBlocker(this.state(), parseSourceOption(standbyOf));
    if (why !== null) throw new UnderstudyError('demotion-refused', { why });
  }

  /** Checks from this machine that the source (the cluster to replicate from) is reachable and compatible. The standby leader, which is the member that will connect to the source, may be able to reach more of its servers, but any reachable server reveals an incompatibility. */
  async #checkSource(source: SourceSpec, slot: string): Promise<void> {
    const { secrets, settings, machineTls, major } = this.#deps;
    const { systemId } = this.state();
    const password = readSourcePassword(settings).source ?? secrets().replication;
    await checkSourceCluster(source, { password, tls: machineTls, needs: { systemId, major, limits: null, slot } });
  }

  /** Throws `standby-cluster` if the operation needs a primary but this is a standby cluster, which has none. */
  #refuseInStandby({ kind }: OperationRequest): void {
    const { standby } = this.state();
    if (standby && OPERATIONS_REQUIRING_PRIMARY.has(kind))
      throw new UnderstudyError('standby-cluster', { source: formatSourceHosts(standby.source), what: kind });
  }

  async #move({ from, to }: MemberMoveRequest, timeoutMs: number): Promise<OperationResult> {
    if (this.newMembers === 'here') throw new UnderstudyError('no-other-machine', { id: from });
    if (this.state().paused) throw new UnderstudyError('cluster-paused');
    if (from === to) throw new UnderstudyError('bad-request', { why: 'a member cannot replace itself' });
    return await moveMember(this.#context, this.#primaryChange, { from, to }, timeoutMs);
  }

  async #release(timeoutMs: number): Promise<OperationResult> {
    if (this.adopted) return await releaseAdoptedServer(this.#context, this.#paths, this.adopted, timeoutMs);
    if (this.newMembers === 'here') throw new UnderstudyError('release-here');
    return await releaseMembers(this.#context, timeoutMs);
  }

  releaseRefusal(): UnderstudyError | null {
    if (this.newMembers === 'here' && !this.adopted) return new UnderstudyError('release-here');
    return findReleaseError(this.#context, this.state(), this.adopted?.member ?? null);
  }
}

/** Returns the state with the pause lifted. Also cancels a pending `understudy release`, provided that no member has been released yet. */
function resumed(state: ClusterState): ClusterState {
  return { ...state, paused: null, released: state.released?.done.length === 0 ? undefined : state.released };
}
