// The events of the cutover test, and the scenario that a seed gives. The "source" is the server that is being copied.

import { SeededRandom } from '../../packages/core/test/sim/random.ts';

/** Each of these keeps the copy from connecting to the source until the next `repair`. */
const FAULTS = ['rotate-password', 'reject-in-hba', 'cut-link', 'drop-packets'] as const;

/** The events, each with its relative frequency. */
const WEIGHTS = {
  'restart-fast': 4,
  'restart-immediate': 2,
  failover: 1,
  /** The new primary lacks WAL that the old one has written. */
  'failover-lagging': 1,
  'rotate-password': 2,
  'reject-in-hba': 1,
  'cut-link': 1,
  'kill-import': 2,
  'change-app-password': 2,
  'set-time-zone': 2,
  'set-search-path': 2,
  'set-custom': 2,
  'set-for-database': 1,
} as const;

/** The ways in which an operator stops the writers. */
const STOPS = [
  'just-stop',
  'read-only-system',
  'read-only-database',
  'read-only-role',
  'read-only-all-roles',
  'nologin',
  'limit-role',
  'limit-database',
  'revoke-connect',
  'hba',
  'disallow-connections',
  'shutdown',
] as const;

/** The steps of a cutover, in their order. A physical cutover copies the unlogged table after its decision. */
const STEPS = ['checks', 'marker', 'unlogged', 'decided', 'slot-drop', 'finished', 'stored'] as const;
/** `crash` kills the import and its PostgreSQL. `switch-off` also silences the source for good. */
const INTERRUPTIONS = ['kill', 'crash', 'break-link', 'drop-packets', 'switch-off'] as const;

export interface Interruption {
  readonly step: (typeof STEPS)[number];
  readonly fault: (typeof INTERRUPTIONS)[number];
}

export type SourceEvent = keyof typeof WEIGHTS | 'repair' | 'drop-packets';
export type Stop = (typeof STOPS)[number];

export interface Scenario {
  readonly method: 'physical' | 'logical';
  readonly events: readonly SourceEvent[];
  readonly stop: Stop;
  readonly hasDryRun: boolean;
  /** If false, the copy's role has only REPLICATION and pg_monitor. */
  readonly isSuperuser: boolean;
  /** Whether the import is killed once more, after the writers were stopped. */
  readonly hasLateKill: boolean;
  /** Whether a writer that connects for each request goes on until a cutover has been refused because of it. */
  readonly hasForgottenWriter: boolean;
  /** Whether the source's machine is switched off after the `shutdown`. */
  readonly isSwitchedOff?: boolean;
  readonly interruption?: Interruption;
}

/** Returns true if a fault is still in force after these events. */
export function isLockedOut(events: readonly SourceEvent[]): boolean {
  return events.slice(events.lastIndexOf('repair') + 1).some(event => FAULTS.some(fault => fault === event));
}

/** Returns true if the copy may be unable to follow the source ever again. A failover loses logical slots. */
export function mayBeLost(method: Scenario['method'], events: readonly SourceEvent[]): boolean {
  return events.includes('failover-lagging') || (method === 'logical' && events.includes('failover'));
}

/** Returns true if the scenario has a lasting obstacle. Any other scenario must end in a cutover. */
export function mayBeRefused({ method, events, stop }: Scenario): boolean {
  if (isLockedOut(events) || mayBeLost(method, events)) return true;
  // A logical copy reads every database at the cutover, and does not carry ALTER DATABASE.
  const isUnreadable = stop === 'shutdown' || stop === 'disallow-connections';
  return method === 'logical' && (isUnreadable || events.includes('set-for-database'));
}

export function generateScenario(seed: number): Scenario {
  const scenario = generateEvents(seed);
  const random = new SeededRandom(seed, 1);
  const events = scenario.events.map(event => (event === 'cut-link' && random.chance(0.5) ? 'drop-packets' : event));
  if (scenario.stop === 'shutdown') return { ...scenario, events, isSwitchedOff: random.chance(0.5) };
  if (mayBeRefused(scenario) || random.chance(0.2)) return { ...scenario, events };
  const fault = random.pick(INTERRUPTIONS);
  // Before the decision, a cutover needs its source.
  const first = fault === 'switch-off' ? STEPS.indexOf(scenario.method === 'physical' ? 'unlogged' : 'decided') : 0;
  return { ...scenario, events, interruption: { fault, step: random.pick(STEPS.slice(first)) } };
}

function generateEvents(seed: number): Scenario {
  const random = new SeededRandom(seed, 0);
  const choices = Object.entries(WEIGHTS).flatMap(([name, weight]) =>
    Array<SourceEvent>(weight).fill(name as SourceEvent),
  );
  const events: SourceEvent[] = [];
  for (let remaining = random.int(2, 5); remaining > 0; remaining--) {
    const event = random.pick(choices);
    // An import can start again only while it can log in.
    if (event === 'kill-import' && isLockedOut(events)) events.push('repair');
    events.push(event);
  }
  if (isLockedOut(events) && random.chance(0.7)) events.push('repair');
  const method = random.chance(0.6) ? 'physical' : 'logical';
  const [stop, hasDryRun] = [random.pick(STOPS), random.chance(0.5)];
  // Only a superuser can read custom settings.
  const isSuperuser = random.chance(0.5) || method === 'logical' || events.includes('set-custom');
  const scenario: Scenario = {
    method,
    events,
    stop,
    hasDryRun,
    isSuperuser,
    hasLateKill: false,
    hasForgottenWriter: false,
  };
  const isReachable = stop !== 'shutdown' && !mayBeRefused(scenario);
  return {
    ...scenario,
    hasLateKill: random.chance(0.25) && isReachable,
    hasForgottenWriter: random.chance(0.4) && isReachable && stop !== 'disallow-connections',
  };
}

export function formatScenario(scenario: Scenario): string {
  const { method, events, stop, hasDryRun, isSuperuser, hasLateKill, hasForgottenWriter } = scenario;
  const end = [
    stop,
    scenario.isSwitchedOff && 'switch-off',
    hasLateKill && 'kill-import',
    hasForgottenWriter && 'forgotten writer',
    hasDryRun && 'dry run',
    scenario.interruption && `${scenario.interruption.fault} at ${scenario.interruption.step}`,
  ].filter(Boolean);
  return `${method}${isSuperuser ? '' : ', no superuser'}: ${events.join(', ')}; ${end.join(', ')}`;
}
