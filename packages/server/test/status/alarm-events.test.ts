import type { ClusterEvent, ClusterState, TermRecord, UnsavedEvent } from '@understudy/core/cluster';
import { listAlarms } from '@understudy/core/failover';
import { expect, onTestFinished, test } from 'vitest';
import { AlarmEvents } from '../../src/status/alarm-events.ts';
import type { StatusInputs } from '../../src/status/status-inputs.ts';
import { inputsOf, primary, RULE, replica, type Scenario } from './scenario.ts';

const ARCHIVE = { state: 'archiving' } as NonNullable<StatusInputs['archive']>;

/** A supervisor's view and event log, in simulated time. */
class Machine {
  readonly events: ClusterEvent[] = [];
  #nowMs = 0;
  #inputs = inputsOf();
  #listener: (event: ClusterEvent) => void = () => undefined;
  #alarmEvents: AlarmEvents | undefined;

  constructor() {
    this.restart().pass(60);
    onTestFinished(() => this.#alarmEvents?.stop());
  }

  restart(): this {
    this.#alarmEvents?.stop();
    const log = {
      eventsAfter: () => this.events,
      subscribe: (listener: (event: ClusterEvent) => void) => {
        this.#listener = listener;
        return () => undefined;
      },
      appendWithoutBroadcast: (event: UnsavedEvent) => this.events[this.events.push({ ...event, id: 0 }) - 1]!,
    };
    this.#alarmEvents = new AlarmEvents(
      log,
      () => this.#inputs,
      () => this.#nowMs,
    );
    this.#alarmEvents.start();
    return this;
  }

  restartAgent(member: string): this {
    this.#listener({ id: 0, atMs: 0, kind: 'agent-started', member, term: null, message: '', inputs: {} });
    return this;
  }

  pass(seconds: number, scenario: Scenario = {}, inputs: Partial<StatusInputs> = {}): this {
    this.#inputs = { ...inputsOf(scenario), archive: ARCHIVE, ...inputs };
    for (let i = 0; i < seconds; i++) {
      this.#nowMs += 1000;
      this.#alarmEvents?.check();
    }
    return this;
  }

  get story(): string {
    return this.events.map(({ inputs }) => inputs['ending'] ?? inputs['code']).join(' ');
  }
}

const raising = (code: string, ...ids: string[]): Scenario => ({
  reports: Object.fromEntries(ids.map(id => [id, { alarms: [code] }])),
});
const PAUSED_REPLAY: Scenario = { servers: { n2: replica('n2', { replayPaused: true }) } };

function record(term: number, id: string, isLossless: boolean): TermRecord {
  const times = { detectMs: 0, raisedAtMs: 0, electedAtMs: 0, promotedAtMs: 0, establishedAtMs: 0 };
  return { term, timeline: term, primary: id, trigger: 'primary-lost', reason: '', isLossless, lostBytes: 0, ...times };
}

const failedOver = (isLossless: boolean): Scenario => ({
  state: {
    rule: { ...RULE, term: 2, primary: 'n2', cohort: ['n1', 'n3'] },
    history: [record(1, 'n1', true), record(2, 'n2', isLossless)],
  },
  servers: { n1: replica('n1'), n2: primary() },
  reports: { n1: { openTerm: null, promisedTerm: 2 }, n2: { openTerm: 2, promisedTerm: 2 } },
});

test.each([...listAlarms().map(([code]) => code), 'from-a-later-release'])(
  '%s has one event for its beginning, and one for its end',
  code => {
    const machine = new Machine()
      .pass(60, raising(code, 'n2'))
      .restart()
      .pass(5)
      .pass(60, raising(code, 'n2'))
      .pass(600);
    expect(machine.story).toBe(`${code} cleared`);
    expect(machine.events.map(({ message }) => message).join()).not.toMatch(/undefined|[{}]/);
  },
);

test('an alarm that several agents raise about the primary is one alarm, but those about members are several', () => {
  expect(
    new Machine()
      .pass(5, raising('primary-away', 'n2', 'n3'))
      .pass(5, raising('primary-away', 'n3'))
      .pass(5).story,
  ).toBe('primary-away cleared');
  expect(new Machine().pass(5, raising('replica-failing', 'n2', 'n3')).events).toHaveLength(2);
});

test("the archive's alarm lasts through a failover, and through the start of the archiver", () => {
  const archive = { ...ARCHIVE, state: 'failing', alarm: 'archive-failing' } as const;
  const machine = new Machine().pass(5, {}, { archive }).pass(20, failedOver(true), { archive: null });
  expect(machine.pass(5, failedOver(true), { archive }).pass(5, failedOver(true)).story).toBe(
    'archive-failing cleared',
  );
});

test("a restarted agent gets time to find its problem again, and a slow check's silence is no good news", () => {
  const finding = raising('library-missing', 'n2');
  expect(new Machine().pass(5, finding).restartAgent('n2').pass(10).pass(5, finding).story).toBe('library-missing');
  expect(new Machine().pass(5, raising('vacuum-held-back', 'n2')).restartAgent('n2').pass(100).story).toBe(
    'vacuum-held-back unchecked',
  );
});

test('a restarted router gets time to find its problem again', () => {
  const [alarm, router] = [raising('reads-stall', 'n2'), { ...inputsOf().router, outages: ['It is down.'] }];
  expect(new Machine().pass(5, alarm).pass(5, { router }).pass(10).pass(5, alarm).story).toBe('reads-stall');
});

test('an alarm that has ended while the supervisor was down gets its end once', () => {
  expect(new Machine().pass(5, PAUSED_REPLAY).restart().pass(20).restart().pass(20).story).toBe(
    'replica-unused cleared',
  );
});

test.each([
  [1, 2],
  [10, 8],
])('an alarm that comes and goes every %i s for 20 minutes has %i events', (seconds, count) => {
  const machine = new Machine();
  for (let i = 0; i < 600 / seconds; i++) machine.pass(seconds, PAUSED_REPLAY).pass(seconds);
  expect(machine.pass(600).events).toHaveLength(count);
});

const proposal = { term: 2, by: 'n2', trigger: 'primary-failing', atMs: 0, noticedMs: 0 } as const;
const { n1: _, ...others } = inputsOf().state.members;

test.each<[string, string, Scenario, RegExp]>([
  ['the disk has space', 'primary-disk-full', {}, /free space again, and n1 is still the primary/],
  [
    'the disk is still full',
    'primary-disk-full',
    { reports: { n1: { diskFullForMs: 1 } } },
    /because n1 is out of disk space/,
  ],
  [
    'a failover never ends',
    'primary-disk-full',
    { state: { proposal } },
    /no longer checked, because there is no primary/,
  ],
  ['a failover is complete', 'primary-disk-full', failedOver(true), /No acknowledged .* may still need repair/],
  ['a failover was forced', 'needs-accept-data-loss', failedOver(false), /n2 is the new .* may have been lost/],
  [
    'another takes its place',
    'election-waits',
    { ...raising('election-needs-members', 'n2'), state: { proposal } },
    /not over.* New: "The failover is stuck/,
  ],
  [
    'the cluster is paused',
    'writes-blocked',
    { state: { paused: {} as ClusterState['paused'] } },
    /the cluster is paused/,
  ],
  ['the server is down', 'replica-failing', { servers: { n1: { kind: 'absent' } } }, /no longer checked/],
  ['the check is for another role', 'primary-damaged', failedOver(true), /n1 is a replica now/],
  [
    'the member was removed',
    'replica-failing',
    { state: { ...failedOver(true).state, members: others } },
    /n1 has left/,
  ],
])('the end of an alarm when %s', (_name, code, scenario, expected) => {
  const { events } = new Machine().pass(5, raising(code, 'n1')).pass(60, scenario);
  expect(events.filter(({ kind }) => kind === 'alarm-cleared').map(({ message }) => message)).toEqual([
    expect.stringMatching(expected),
  ]);
});
