// Simulated streaming replication between two servers.

import type { MemberId, WalSender } from '../../../src/cluster/index.ts';
import type { SimWorld } from '../world.ts';
import { parseStandbyNames, type SimPostgres, type StandbyNameSet } from './postgres.ts';
import { isPrefix } from './wal.ts';

const KEEPALIVE_MS = 250;
const TIMEOUT_MS = 2000;

/** One walsender and its walreceiver. */
export class ReplicationStream {
  readonly #world: SimWorld;
  readonly primary: SimPostgres;
  readonly replica: SimPostgres;
  readonly applicationName: string;
  readonly #generations: readonly [number, number];
  /** The synchronous names that this walsender has loaded. */
  set: StandbyNameSet;
  /** The replica's flush position as last reported to the primary. */
  replicaFlushed = 0;
  repliedAtMs: number;
  /** Since when messages have arrived without interruption. */
  steadySinceMs: number;
  #isInFlight = false;
  #senderOpen = true;
  #receiverOpen = true;

  constructor(world: SimWorld, primary: SimPostgres, replica: SimPostgres, applicationName: string) {
    this.#world = world;
    this.primary = primary;
    this.replica = replica;
    this.applicationName = applicationName;
    this.set = parseStandbyNames(primary.namesText);
    this.#generations = [primary.generation, replica.generation];
    this.repliedAtMs = world.now;
    this.steadySinceMs = world.now;
    replica.lastMessageAtMs = world.now;
    this.#keepalive();
  }

  get #primaryAlive(): boolean {
    return this.#senderOpen && this.primary.generation === this.#generations[0];
  }

  get #replicaAlive(): boolean {
    return this.#receiverOpen && this.replica.generation === this.#generations[1];
  }

  /** Closes one end. The other end notices immediately if the network allows, and otherwise by timeout. */
  close(by: MemberId): void {
    const other = by === this.primary.id ? this.replica.id : this.primary.id;
    const isPeerNotified = this.#world.network.canSend(by, other);
    if (by === this.primary.id || isPeerNotified) this.#dropSender();
    if (by === this.replica.id || isPeerNotified) this.#dropReceiver();
  }

  #dropSender(): void {
    this.#senderOpen = false;
    if (this.primary.connections.get(this.replica.id) === this) this.primary.connections.delete(this.replica.id);
  }

  /** A walreceiver flushes what it has written before it exits. */
  #dropReceiver(): void {
    if (this.#replicaAlive && (this.replica.disk === 'healthy' || this.replica.disk === 'slow'))
      this.replica.flushed = this.replica.wal.length;
    this.#receiverOpen = false;
    if (this.replica.receiver === this) this.replica.receiver = null;
  }

  #keepalive(): void {
    if (!this.#primaryAlive && !this.#replicaAlive) return;
    const { now } = this.#world;
    if (this.#primaryAlive && !this.primary.frozen && now - this.repliedAtMs > TIMEOUT_MS) this.#dropSender();
    if (this.#replicaAlive && !this.replica.frozen && now - this.replica.lastMessageAtMs > TIMEOUT_MS)
      this.#dropReceiver();
    this.wake();
    this.#world.events.after(KEEPALIVE_MS, () => this.#keepalive());
  }

  /** Sends new WAL or a keepalive, unless a message is already in flight. */
  wake(): void {
    if (this.#isInFlight || !this.#primaryAlive || this.primary.frozen) return;
    this.#isInFlight = true;
    const upTo = this.primary.flushed;
    const { random, network } = this.#world;
    this.#world.events.after(random.between(0.3, 3) + network.slowMs, () => this.#deliver(upTo));
  }

  #deliver(upTo: number): void {
    if (!this.#replicaAlive || !this.#world.network.canSend(this.primary.id, this.replica.id)) {
      this.#isInFlight = false;
      return;
    }
    const { replica, primary } = this;
    if (replica.frozen || replica.disk === 'frozen' || replica.disk === 'full') {
      this.#world.events.after(100, () => this.#deliver(upTo));
      return;
    }
    if (this.#world.now - replica.lastMessageAtMs > 2 * KEEPALIVE_MS) this.steadySinceMs = this.#world.now;
    replica.lastMessageAtMs = this.#world.now;
    if (this.#primaryAlive && upTo > replica.wal.length) {
      this.#world.checks.streams(isPrefix(replica.wal, primary.wal), primary, replica);
      for (let i = replica.wal.length; i < upTo; i++) replica.wal.push(primary.wal[i]!);
      replica.timeline = primary.wal[upTo - 1]!.timeline;
      replica.history =
        replica.timeline === primary.timeline
          ? primary.history
          : primary.history.filter(end => end.timeline < replica.timeline);
    }
    const { random } = this.#world;
    const received = replica.wal.length;
    this.#world.events.after(replica.disk === 'slow' ? 150 : random.between(0.2, 2), () => this.#flushed(received));
  }

  #flushed(received: number): void {
    if (!this.#replicaAlive) {
      this.#isInFlight = false;
      return;
    }
    const { replica } = this;
    if (replica.frozen || replica.disk === 'frozen') {
      this.#world.events.after(100, () => this.#flushed(received));
      return;
    }
    replica.flushed = Math.max(replica.flushed, received);
    for (const connection of replica.connections.values()) connection.wake();
    this.#world.checks.replies(replica, this.applicationName);
    const { random, network } = this.#world;
    this.#world.events.after(random.between(0.3, 3) + network.slowMs, () => this.#reply(received));
  }

  #reply(received: number): void {
    if (this.#primaryAlive && this.primary.frozen) {
      this.#world.events.after(100, () => this.#reply(received));
      return;
    }
    this.#isInFlight = false;
    if (!this.#primaryAlive || !this.#world.network.canSend(this.replica.id, this.primary.id)) return;
    this.repliedAtMs = this.#world.now;
    this.replicaFlushed = Math.max(this.replicaFlushed, received);
    this.primary.replied(this);
    if (this.primary.flushed > received) this.wake();
  }

  observe(): WalSender {
    const lsn = this.primary.lsnAt(Math.min(this.replicaFlushed, this.primary.wal.length));
    return {
      applicationName: this.applicationName,
      state: 'streaming',
      sentLsn: lsn,
      writeLsn: lsn,
      flushLsn: this.replicaFlushed === 0 ? null : lsn,
      replayLsn: lsn,
      syncPriority: this.set.names.includes(this.applicationName) ? 1 : 0,
    };
  }
}

/** Retries the walreceiver's connection to its upstream, forever. */
export function runWalReceiver(world: SimWorld, replica: SimPostgres): void {
  world.events.after(world.random.between(60, 120), () => runWalReceiver(world, replica));
  const { upstream, followsAs } = replica;
  if (
    !replica.alive ||
    replica.role !== 'replica' ||
    upstream === null ||
    followsAs === null ||
    replica.receiver !== null
  )
    return;
  const primary = world.findServer(upstream);
  if (!primary?.alive || primary.shuttingDown || !world.network.isConnected(replica.id, upstream)) return;
  if (replica.systemId !== primary.systemId || !primary.canStreamTo(replica)) return;
  primary.connections.get(replica.id)?.close(primary.id);
  const connection = new ReplicationStream(world, primary, replica, followsAs);
  primary.connections.set(replica.id, connection);
  replica.receiver = connection;
  world.scheduleStep(replica.id);
}
