// Generates random fault schedules and injects them: crashes, frozen processes, disk and network faults, clock jumps
// and operator commands.

import { STORE_NODE } from './cluster/network.ts';
import type { SeededRandom } from './random.ts';
import type { SimWorld } from './world.ts';

const KINDS = [
  'crash-postgres',
  'crash-agent',
  'crash-both',
  'crash-host',
  'crash-host',
  'stop-postgres',
  'stop-agent',
  'stop-both',
  'disk-slow',
  'disk-frozen',
  'disk-full',
  'cut-store',
  'cut-store-one-way',
  'cut-pair',
  'cut-pair-one-way',
  'cut-members',
  'cut-all',
  'isolate',
  'store-down',
  'network-slow',
  'clock-jump',
  'pause',
  'switchover',
  'failover',
  'accept-loss',
  'nofailover',
  'leave',
  'acks',
] as const;

export type FaultKind = (typeof KINDS)[number] | 'misconfigure' | 'damage';

/**
 * The state change that sets off an armed fault. Random timing would rarely hit the moment right after such a change.
 */
export type FaultTrigger = 'election' | 'cohort' | 'established' | null;

/**
 * One fault and its duration. Its targets are chosen up front, so that removing one fault from a schedule does not
 * change the others.
 */
export interface Fault {
  readonly atMs: number;
  readonly kind: FaultKind;
  /** The primary at the time of the fault, or the member with this index. */
  readonly target: 'primary' | number;
  readonly other: number;
  readonly forMs: number;
  /** If set, the fault is armed at `atMs` and injected `delayMs` after this trigger. */
  readonly trigger?: FaultTrigger;
  readonly delayMs?: number;
}

const PRIMARY_FAULTS: readonly FaultKind[] = [
  'crash-postgres',
  'crash-both',
  'crash-host',
  'crash-host',
  'stop-both',
  'isolate',
  'cut-store',
  'crash-agent',
];
const LAG_FAULTS: readonly FaultKind[] = [
  'cut-pair',
  'cut-pair',
  'disk-slow',
  'stop-postgres',
  'disk-frozen',
  'cut-pair-one-way',
  'crash-host',
  'cut-members',
];

export function generateFaults(random: SeededRandom, members: number, forMs: number): readonly Fault[] {
  const draw = random.pick([generateScattered, generateScattered, generateBurst, generateChain, generateArmed]);
  return draw(random, members, forMs).toSorted((a, b) => a.atMs - b.atMs);
}

const draw = (random: SeededRandom, members: number, kinds: readonly FaultKind[], atMs: number): Fault => ({
  atMs,
  kind: random.pick(kinds),
  target: random.chance(0.5) ? 'primary' : random.int(0, members - 1),
  other: random.int(0, members - 1),
  forMs: random.chance(0.3) ? random.between(20, 400) : random.between(400, 6000),
});

function generateScattered(random: SeededRandom, members: number, forMs: number): readonly Fault[] {
  return Array.from({ length: random.int(1, 8) }, () => draw(random, members, KINDS, random.between(0, forMs)));
}

function generateBurst(random: SeededRandom, members: number, forMs: number): readonly Fault[] {
  const startMs = random.between(0, forMs - 2500);
  return Array.from({ length: random.int(2, 8) }, () =>
    draw(random, members, KINDS, startMs + random.between(0, 2500)),
  );
}

/** Makes a replica lag, then fails several primaries in a row. */
function generateChain(random: SeededRandom, members: number, forMs: number): readonly Fault[] {
  let atMs = random.between(0, forMs / 2);
  const lagFault = {
    ...draw(random, members, LAG_FAULTS, atMs),
    target: random.int(1, members - 1),
    other: 0,
    forMs: random.between(500, 4000),
  };
  const faults: Fault[] = [lagFault];
  for (let i = random.int(1, 3); i > 0; i--) {
    atMs += random.between(30, 1800);
    faults.push({
      ...draw(random, members, random.chance(0.2) ? ['clock-jump'] : PRIMARY_FAULTS, atMs),
      target: 'primary',
    });
  }
  return faults;
}

/** Adds faults that follow right after an election or a cohort change. */
function generateArmed(random: SeededRandom, members: number, forMs: number): readonly Fault[] {
  const [first, ...rest] = generateChain(random, members, forMs);
  const armed = Array.from(
    { length: random.int(1, 2) },
    (): Fault => ({
      ...draw(random, members, PRIMARY_FAULTS, first!.atMs + random.between(0, 300)),
      target: random.chance(0.8) ? 'primary' : random.int(0, members - 1),
      trigger: random.pick(['election', 'cohort', 'cohort', 'established']),
      delayMs: random.between(0, random.pick([30, 300])),
    }),
  );
  return [first!, ...rest, ...armed];
}

/** Stops one server, and makes its starts fail for long enough to provoke a repair. */
export function generateStartFailure(random: SeededRandom, members: number): Fault {
  return { ...draw(random, members, ['misconfigure'], 0), forMs: 60_000 };
}

export function describeFault(fault: Fault): string {
  const target = fault.target === 'primary' ? 'the primary' : `n${fault.target + 1}`;
  const when = fault.trigger ? ` ${fault.delayMs?.toFixed(0)} ms after the next ${fault.trigger}` : '';
  return `${fault.atMs.toFixed(0)} ms: ${fault.kind} of ${target} (n${fault.other + 1}) for ${fault.forMs.toFixed(0)} ms${when}`;
}

export function scheduleFaults(world: SimWorld, faults: readonly Fault[], startMs: number): void {
  for (const fault of faults)
    world.events.at(startMs + fault.atMs, () => {
      if (fault.trigger)
        world.armed.push({
          on: fault.trigger,
          inject: () => world.events.after(fault.delayMs ?? 0, () => injectFault(world, fault)),
        });
      else injectFault(world, fault);
    });
}

/** Injects one fault now, and schedules its end. */
export function injectFault(world: SimWorld, fault: Fault): void {
  if (world.healed) return;
  const ids = [...world.agents.keys()];
  const id =
    fault.target === 'primary' ? (world.store.state.rule?.primary ?? ids[0]!) : ids[fault.target % ids.length]!;
  const other = ids[fault.other % ids.length]!;
  const affectsAllNodes =
    fault.kind === 'store-down' ||
    fault.kind === 'network-slow' ||
    fault.kind === 'cut-all' ||
    fault.kind === 'cut-members';
  const nodes = affectsAllNodes ? [STORE_NODE, ...ids] : [id, other];
  world.disturb(nodes);
  const undo = applyFault(world, fault.kind, id, other, fault);
  world.trace('fault', `${fault.kind} of ${id} for ${fault.forMs.toFixed(0)} ms`);
  if (undo)
    world.events.after(fault.forMs, () => {
      if (world.healed) return;
      world.disturb(nodes);
      undo();
    });
}

type UndoFault = (() => void) | null;

function applyFault(world: SimWorld, kind: FaultKind, id: string, other: string, fault: Fault): UndoFault {
  const agent = world.agents.get(id)!;
  const { postgres } = agent;
  switch (kind) {
    case 'crash-postgres':
      postgres.kill(true);
      return null;
    case 'misconfigure':
      postgres.kill(true);
      postgres.isMisconfigured = true;
      return () => {
        postgres.isMisconfigured = false;
      };
    case 'damage':
      postgres.kill(true);
      postgres.isDamaged = true;
      return null;
    case 'crash-agent':
      agent.crash();
      return () => agent.start();
    case 'crash-both':
    case 'crash-host':
      agent.crash();
      postgres.kill(true, kind === 'crash-host');
      return () => agent.start();
    case 'stop-postgres':
      postgres.freeze();
      return () => thaw(world, id);
    case 'stop-agent':
      agent.frozen = true;
      return () => thawAgent(world, id);
    case 'stop-both':
      postgres.freeze();
      agent.frozen = true;
      return () => {
        thaw(world, id);
        thawAgent(world, id);
      };
    case 'disk-slow':
    case 'disk-frozen':
    case 'disk-full':
      postgres.setDisk(kind === 'disk-slow' ? 'slow' : kind === 'disk-full' ? 'full' : 'frozen');
      return () => postgres.setDisk('healthy');
    case 'clock-jump':
      agent.wallJumpMs += fault.forMs % 2 < 1 ? 3_600_000 : -3_600_000;
      return null;
    case 'cut-store':
    case 'cut-store-one-way':
    case 'cut-pair':
    case 'cut-pair-one-way':
    case 'cut-members':
    case 'cut-all':
    case 'isolate':
    case 'store-down':
    case 'network-slow':
      return applyNetworkFault(world, kind, id, other, fault);
    case 'pause':
    case 'switchover':
    case 'failover':
    case 'accept-loss':
    case 'nofailover':
    case 'leave':
    case 'acks':
      return applyOperatorCommand(world, kind, id, other, fault);
    default:
      return kind satisfies never;
  }
}

function thaw(world: SimWorld, id: string): void {
  world.servers.get(id)!.frozen = false;
  world.scheduleStep(id);
}

function thawAgent(world: SimWorld, id: string): void {
  const agent = world.agents.get(id)!;
  if (!agent.frozen) return;
  agent.frozen = false;
  agent.thawedAtMs = world.now;
  agent.scheduleStep();
}

type NetworkFault =
  | 'cut-store'
  | 'cut-store-one-way'
  | 'cut-pair'
  | 'cut-pair-one-way'
  | 'cut-members'
  | 'cut-all'
  | 'isolate'
  | 'store-down'
  | 'network-slow';

function applyNetworkFault(world: SimWorld, kind: NetworkFault, id: string, other: string, fault: Fault): UndoFault {
  const { network, store } = world;
  const members = [...world.agents.keys()];
  const cut = (pairs: readonly (readonly [string, string])[]): UndoFault => {
    for (const [from, to] of pairs) network.cut(from, to);
    return () => {
      for (const [from, to] of pairs) network.heal(from, to);
    };
  };
  const bothWays = (a: string, b: string): readonly (readonly [string, string])[] => [
    [a, b],
    [b, a],
  ];
  const oneWay = (a: string, b: string): readonly (readonly [string, string])[] =>
    fault.forMs % 2 < 1 ? [[a, b]] : [[b, a]];
  switch (kind) {
    case 'store-down':
      store.available = false;
      return () => {
        store.available = true;
      };
    case 'network-slow':
      network.slowMs = 10 + (fault.forMs % 60);
      return () => {
        network.slowMs = 0;
      };
    case 'cut-store':
      return cut(bothWays(id, STORE_NODE));
    case 'cut-store-one-way':
      return cut(oneWay(id, STORE_NODE));
    case 'cut-pair':
      return cut(bothWays(id, other));
    case 'cut-pair-one-way':
      return cut(oneWay(id, other));
    // One member is cut off from the others, but all still reach the store.
    case 'cut-members':
      return cut(members.filter(node => node !== id).flatMap(node => bothWays(id, node)));
    // All members are cut off from each other, but still reach the store.
    case 'cut-all':
      return cut(members.flatMap(a => members.filter(b => a < b).flatMap(b => bothWays(a, b))));
    case 'isolate':
      return cut([STORE_NODE, ...world.agents.keys()].filter(node => node !== id).flatMap(node => bothWays(id, node)));
    default:
      return kind satisfies never;
  }
}

type Command = 'pause' | 'switchover' | 'failover' | 'accept-loss' | 'nofailover' | 'leave' | 'acks';

/** Applies an operator command, whether or not it makes sense at this point. */
function applyOperatorCommand(world: SimWorld, kind: Command, id: string, other: string, fault: Fault): UndoFault {
  const { store } = world;
  const { rule, durability } = store.state;
  if (rule === null) return null;
  const intent = { id: `${world.now}`, to: null, fromTerm: rule.term, atMs: world.now } as const;
  switch (kind) {
    case 'pause':
      store.change(state => ({ ...state, paused: { atMs: world.now } }));
      return () => resume(world);
    case 'switchover':
      world.routersDrained = fault.forMs % 3 < 2;
      store.change(state => ({
        ...state,
        intent: { ...intent, kind: 'switchover', to: fault.forMs % 2 < 1 ? null : other },
      }));
      return null;
    case 'failover':
      store.change(state => ({ ...state, intent: { ...intent, kind: 'failover', acceptDataLoss: false } }));
      return null;
    case 'accept-loss':
      // An operator accepts data loss only when there is no primary.
      if (world.activePrimary !== null) return null;
      world.isLossAccepted = true;
      store.change(state => ({ ...state, intent: { ...intent, kind: 'failover', acceptDataLoss: true } }));
      return null;
    case 'nofailover':
      store.change(state => withSpec(state, id, { nofailover: true }));
      return () => store.change(state => withSpec(state, id, { nofailover: false }));
    case 'leave':
      if (Object.keys(store.state.members).length < 3) return null;
      store.change(state => withSpec(state, id, { lifecycle: 'leaving' }));
      return null;
    case 'acks':
      if (durability.mode === 'quorum')
        store.change(state => ({ ...state, durability: { ...durability, acks: 1 + (Math.floor(fault.forMs) % 2) } }));
      return null;
    default:
      return kind satisfies never;
  }
}

function withSpec(
  state: SimWorld['store']['state'],
  id: string,
  change: Partial<SimWorld['store']['state']['members'][string]>,
): SimWorld['store']['state'] {
  const spec = state.members[id];
  return spec ? { ...state, members: { ...state.members, [id]: { ...spec, ...change } } } : state;
}

function resume(world: SimWorld): void {
  world.store.change(state => ({ ...state, paused: null }));
}

/** Ends all faults. From here on, the cluster must converge to a healthy state. */
export function healAllFaults(world: SimWorld): void {
  world.trace('fault', 'all faults are repaired');
  world.healed = true;
  world.disturb([STORE_NODE, ...world.agents.keys()]);
  world.armed = [];
  world.network.healAll();
  world.store.available = true;
  for (const agent of world.agents.values()) {
    agent.postgres.setDisk('healthy');
    agent.postgres.isMisconfigured = false;
    thaw(world, agent.id);
    thawAgent(world, agent.id);
    agent.start();
  }
  resume(world);
  for (const id of Object.keys(world.store.state.members)) {
    const stays = id === world.store.state.rule?.primary ? ({ lifecycle: 'member' } as const) : {};
    world.store.change(state => withSpec(state, id, { nofailover: false, ...stays }));
  }
}
