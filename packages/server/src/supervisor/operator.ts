// Implements the interface behind the HTTP API: serves status and events, and dispatches each requested operation to the module that runs it. The supervisor and the member service both use it.

import {
  type ClusterEvent,
  type ClusterState,
  type Settings,
  type SourceSpec,
  sourceText,
  UnderstudyError,
} from '@understudy/core/cluster';
import { type Move, type PromotionVerdict, type PromotionWish, type RestartStep } from '@understudy/core/failover';
import type { Topology } from '@understudy/core/routing';
import type { ClusterFacade, ClusterLoad, OperationRequest, OperationResult, RestartRequest, UrlRole } from '../api/facade.ts';
import { ABOUT_A_PRIMARY } from '../api/plan.ts';
import { StatusSamples } from '../api/status-samples.ts';
import type { StatusDocument, StatusSample } from '../api/types.ts';
import type { StatementSample } from '@understudy/core/routing';
import { lossesOf } from '../postgres/losses.ts';
import type { TlsSources } from '../postgres/tls-files.ts';
import { Tour } from '../tour/tour.ts';
import { type AdoptedServer, protectAdoptedServer, readAdoptedServer } from './adopted-server.ts';
import { Desk, type DeskPorts } from './desk.ts';
import { type Dependencies, Loads } from './loads.ts';
import { moveMember } from './member-move.ts';
import { type ClusterPaths, clusterPaths } from './paths.ts';
import { PrimaryChange } from './primary-change.ts';
import { refusalOfRelease, releaseAdoptedServer, releaseMembers } from './release.ts';
import { addReplica, type NewMembers, removeReplica } from './replica-operations.ts';
import { RollingRestart } from './rolling-restart.ts';
import type { Secrets } from './secrets.ts';
import { demote, demotionRefusal, promote, requirePromotion } from './standby-operations.ts';
import { examineSource, sourceOf, sourcePassword } from './standby-source.ts';
import { WaysIn } from './ways-in.ts';

export interface OperatorPorts extends DeskPorts {
  readonly secrets: () => Secrets;
  readonly settings: Settings;
  /** The major version of the PostgreSQL binaries. */
  readonly major: number;
  /** The cluster directory on this machine. */
  readonly directory: string;
  /** This machine's certificate, for servers on other machines. Null if those connections are not encrypted. */
  readonly machineTls: TlsSources | null;
  /** Access to certificates and etcd, for load reports. */
  readonly dependencies: Dependencies;
  /** Returns the address that clients connect to. */
  readonly router: () => { readonly host: string; readonly port: number };
  readonly newMembers: NewMembers;
  readonly topology: () => Topology;
  readonly stop: () => void;
  readonly watchStatements: (listener: (sample: StatementSample) => void) => () => void;
}

/** Executes an operator's requests. Each is written to the store, carried out by the agents and awaited here. */
export class Operator implements ClusterFacade {
  readonly tour: Tour;
  readonly adopted: AdoptedServer | null;
  readonly #paths: ClusterPaths;
  readonly #ports: OperatorPorts;
  readonly #desk: Desk;
  readonly #waysIn: WaysIn;
  readonly #primaryChange: PrimaryChange;
  readonly #samples: StatusSamples;
  readonly #restarts: RollingRestart;
  readonly #loads: Loads;

  constructor(ports: OperatorPorts) {
    this.#ports = ports;
    this.#paths = clusterPaths(ports.directory);
    this.adopted = readAdoptedServer(this.#paths);
    this.#samples = new StatusSamples(ports.status);
    this.#desk = new Desk(ports);
    this.#waysIn = new WaysIn(ports);
    this.#primaryChange = new PrimaryChange(this.#desk, ports.events, () => this.#waysIn.primary());
    this.#restarts = new RollingRestart(this.#desk, this.#primaryChange);
    this.#loads = new Loads({
      servers: () =>
        this.status().members.flatMap(member => (member.state === 'running' ? [[member.id, this.#waysIn.to(member)] as const] : [])),
      major: ports.major,
      directory: ports.directory,
      ...ports.dependencies,
    });
    this.tour = new Tour(this, ports.newMembers.where);
  }

  get newMembers(): 'here' | 'elsewhere' {
    return this.#ports.newMembers.where;
  }

  get token(): string {
    return this.#ports.secrets().token;
  }

  status(): StatusDocument {
    return this.#ports.status();
  }

  samples(): readonly StatusSample[] {
    return this.#samples.all;
  }

  /** Stops sampling the status. */
  close(): void {
    this.#samples.stop();
  }

  state(): ClusterState {
    return this.#desk.state;
  }

  topology(): Topology {
    return this.#ports.topology();
  }

  eventsAfter(afterId: number, limit: number): readonly ClusterEvent[] {
    return this.#ports.events.after(afterId, limit);
  }

  subscribe(listener: (event: ClusterEvent) => void): () => void {
    return this.#ports.events.subscribe(listener);
  }

  watchStatements(listener: (sample: StatementSample) => void): () => void {
    return this.#ports.watchStatements(listener);
  }

  url(role: 'router' | 'primary' | 'replica'): string {
    return this.#waysIn.url(role);
  }

  currentUrl(role: UrlRole): Promise<string> {
    return this.#waysIn.currentUrl(role);
  }

  load(): Promise<ClusterLoad> {
    return this.#loads.read(performance.now());
  }

  async losses(): Promise<readonly string[]> {
    const primary = this.#waysIn.primary();
    return primary === null
      ? []
      : await lossesOf(primary).catch((error: Error) => [`Cannot find out what would be lost: ${error.message}.`]);
  }

  async perform(request: OperationRequest, timeoutMs: number): Promise<OperationResult> {
    this.#refuseInStandby(request);
    switch (request.kind) {
      case 'switchover':
      case 'failover':
        return this.#primaryChange.run(request, timeoutMs);
      case 'pause':
        await this.#desk.change(state => ({ ...state, paused: state.paused ?? { atMs: Date.now() } }), 'An operator paused the cluster.');
        return this.#desk.done('The cluster is paused: there are no automatic actions.');
      case 'resume':
        await this.#desk.change(resumed, 'An operator resumed the cluster.');
        return this.#desk.done('Automatic actions are on again.');
      case 'add-replica':
        return addReplica(
          this.#desk,
          this.#ports.newMembers,
          this.#ports.settings,
          { applyDelayMs: request.applyDelayMs ?? 0, follows: request.follows ?? null },
          timeoutMs,
        );
      case 'remove-replica':
        if (request.id === this.adopted?.member) protectAdoptedServer(this.#paths, 'replica remove');
        return removeReplica(this.#desk, request.id, null, timeoutMs);
      case 'restart':
      case 'upgrade':
        return this.#restarts.run(request, timeoutMs);
      case 'move':
        return this.#move(request, timeoutMs);
      case 'release':
        return this.#release(timeoutMs);
      case 'promote':
        return promote(this.#desk, request, timeoutMs);
      case 'demote':
        protectAdoptedServer(this.#paths, 'demote');
        return demote(this.#desk, sourceOf(request.standbyOf), (source, slot) => this.#examine(source, slot), timeoutMs);
      case 'shutdown':
        setImmediate(() => this.#ports.stop());
        return this.#desk.done('The cluster is stopping.');
      default:
        return request satisfies never;
    }
  }

  restartSteps(request: RestartRequest): readonly RestartStep[] {
    return this.#restarts.foresee(request);
  }

  promotion(wish: PromotionWish): Extract<PromotionVerdict, { kind: 'ready' }> {
    return requirePromotion(this.state(), this.#desk.heard, wish);
  }

  checkDemotion(standbyOf: string): void {
    protectAdoptedServer(this.#paths, 'demote');
    if (this.state().paused) throw new UnderstudyError('cluster-paused');
    const why = demotionRefusal(this.state(), sourceOf(standbyOf));
    if (why !== null) throw new UnderstudyError('demotion-refused', { why });
  }

  /** Checks the source from this machine. The standby leader's machine may reach more servers, but an incompatibility is visible from anywhere. */
  async #examine(source: SourceSpec, slot: string): Promise<void> {
    const { secrets, settings, machineTls, major } = this.#ports;
    const { systemId } = this.state();
    const password = sourcePassword(settings).source ?? secrets().replication;
    await examineSource(source, { password, tls: machineTls, needs: { systemId, major, limits: null, slot } });
  }

  /** Refuses operations that need a primary, since a standby cluster has none. */
  #refuseInStandby({ kind }: OperationRequest): void {
    const { standby } = this.state();
    if (standby && ABOUT_A_PRIMARY.has(kind))
      throw new UnderstudyError('standby-cluster', { source: sourceText(standby.source), what: kind });
  }

  async #move({ from, to }: Move, timeoutMs: number): Promise<OperationResult> {
    if (this.newMembers === 'here') throw new UnderstudyError('no-other-machine', { id: from });
    if (this.state().paused) throw new UnderstudyError('cluster-paused');
    if (from === to) throw new UnderstudyError('bad-request', { why: 'a member cannot replace itself' });
    return await moveMember(this.#desk, this.#primaryChange, { from, to }, timeoutMs);
  }

  async #release(timeoutMs: number): Promise<OperationResult> {
    if (this.adopted) return await releaseAdoptedServer(this.#desk, this.#paths, this.adopted, timeoutMs);
    if (this.newMembers === 'here') throw new UnderstudyError('release-here');
    return await releaseMembers(this.#desk, timeoutMs);
  }

  releaseRefusal(): UnderstudyError | null {
    if (this.newMembers === 'here' && !this.adopted) return new UnderstudyError('release-here');
    return refusalOfRelease(this.#desk, this.state(), this.adopted?.member ?? null);
  }
}

/** Returns the state without the pause. Also cancels a release that no member has carried out yet. */
function resumed(state: ClusterState): ClusterState {
  return { ...state, paused: null, released: state.released?.done.length === 0 ? undefined : state.released };
}
