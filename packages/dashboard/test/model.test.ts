import type { ArchiveStatus } from '@understudy/core/archive';
import { describe, expect, it } from 'vitest';
import type { MemberStatus } from '../../server/src/api/types.ts';
import { toApiRequest, toDryRunPath } from '../src/api/operation.ts';
import { summarizeArchive } from '../src/model/archive.ts';
import { appendEvents, type EventGroup, MAX_EVENTS, matchesEventFilter } from '../src/model/events.ts';
import {
  formatDuration,
  formatEntryTime,
  formatList,
  formatPercent,
  formatRate,
  formatZonedTime,
} from '../src/model/format.ts';
import { computeReplicationStageLags, findSlowestStage, isLagging, parseOptionalLsn } from '../src/model/lag.ts';
import { summarizeLogicalSlots } from '../src/model/logical-slots.ts';
import { buildHealthNotices } from '../src/model/notices.ts';
import { buildOperationPreview } from '../src/model/preview.ts';
import { summarizeProtection } from '../src/model/protection.ts';
import { describeApplyDelayAndUpstream, findUpstream } from '../src/model/replica-config.ts';
import { makeEvents, makeMember, makeStatus } from './fixtures.ts';

const LIVE = { kind: 'live' } as const;

it.each([
  ['healthy', {}, 'protected'],
  ['no-primary', { protected: false, doubt: 'there is no current report on the settings of n1' }, 'on hold'],
  ['degraded', { protected: false, doubt: 'settings were overridden (fsync on n1)' }, 'not confirmed'],
  ['degraded', { protected: false, acks: 0, cohort: [] }, 'not protected'],
  ['no-primary', { protected: false, acks: 0, mode: 'async' }, 'not protected'],
] as const)('the acknowledged writes of a %s cluster with %j are %s', (verdict, overrides, state) => {
  const durability = { ...makeStatus().durability, ...overrides };
  expect(summarizeProtection(makeStatus({ verdict, durability })).state).toBe(state);
});

describe('formats', () => {
  it.each([
    [0, '0 ms'],
    [0.4, '0.40 ms'],
    [312, '312 ms'],
    [1250, '1.25 s'],
    [12_340, '12.3 s'],
    [125_000, '2 min 5 s'],
    [12_000_000, '3 h 20 min'],
    [200_000_000, '2 d 7 h'],
  ])('%d ms are %s', (ms, text) => expect(formatDuration(ms)).toBe(text));

  it('distinguishes an unknown rate from zero', () => {
    expect([null, 0, 0.25, 5, 1234.4].map(formatRate)).toEqual(['–', '0', '0.3', '5', '1,234']);
  });

  it('never rounds up to 100 %', () => {
    expect([1, 0.9996, 0.95, 0].map(formatPercent)).toEqual(['100 %', '99.9 %', '95 %', '0 %']);
  });

  it('lists names', () => {
    expect([[], ['n1'], ['n1', 'n2'], ['n1', 'n2', 'n3']].map(formatList)).toEqual([
      '',
      'n1',
      'n1 and n2',
      'n1, n2 and n3',
    ]);
  });
});

it('shows a fraction of a millisecond, and the date of an entry from another day', () => {
  expect(formatDuration(0.034)).toBe('0.034 ms');
  expect(formatEntryTime(0, 0)).toMatch(/^[\d:.]+$/);
  expect(formatEntryTime(0, 86_400_000)).toMatch(/^19\d\d-\d\d-\d\d [\d:.]+$/);
});

describe('the archive', () => {
  const archive: ArchiveStatus = {
    to: '/backups',
    state: 'archiving',
    why: null,
    oldestAtMs: 0,
    newestAtMs: 7_200_000,
    newestLsn: '0/1',
    behindBytes: 0,
    backups: 1,
    lastBackupAtMs: 0,
    provenAtMs: null,
  };

  it('shows the recovery window and whether it was verified', () => {
    expect(summarizeArchive(archive, 7_260_000)).toMatchObject({
      recoveryWindow: 'any point in 2 h 0 min',
      note: expect.stringMatching(/; no test restore yet$/) as string,
    });
    expect(summarizeArchive({ ...archive, provenAtMs: 7_200_000 }, 7_260_000).note).toMatch(
      /; test restore passed 1 min 0 s ago$/,
    );
    expect(summarizeArchive({ ...archive, oldestAtMs: null }, 0).recoveryWindow).toBe('not yet');
  });

  it('names the first and the last restorable second, with date and zone', () => {
    const { note } = summarizeArchive({ ...archive, oldestAtMs: 1 }, 0);
    expect(note).toContain(`from ${formatZonedTime(1000)} to ${formatZonedTime(7_200_000)}`);
    expect(Date.parse(formatZonedTime(7_200_000))).toBe(7_200_000);
  });

  it('does not deny the backups of an archive that has not been read since a start', () => {
    for (const change of [{ newestAtMs: null }, { backups: 0, oldestAtMs: null }])
      expect(summarizeArchive({ ...archive, ...change }, 0).recoveryWindow).toBe('not known yet');
  });

  it('produces a notice when it fails', () => {
    const failing = buildHealthNotices(
      makeStatus({ archive: { ...archive, state: 'failing', why: 'the disk is full' } }),
      LIVE,
    );
    expect(failing[0]).toMatchObject({
      severity: 'warning',
      title: 'WAL archiving is failing',
      text: expect.stringContaining('the disk is full') as string,
    });
  });
});

describe('lag', () => {
  it('reads positions past 2^53', () => {
    expect(parseOptionalLsn('FFFFFFFF/FFFFFFFF')).toBe(2n ** 64n - 1n);
    expect([parseOptionalLsn('0'), parseOptionalLsn(null), parseOptionalLsn('0/G')]).toEqual([null, null, null]);
  });

  const bytesOf = (...of: Parameters<typeof computeReplicationStageLags>): (number | null)[] =>
    computeReplicationStageLags(...of).map(({ bytes }) => bytes);
  const primary = makeMember('n1', { receiveLsn: '1/00000100' });
  const seen = (sent: number, written: number, flushed: number, replayed: number) => {
    const stage = (bytes: number) => ({ bytes, ms: bytes / 1000 });
    return makeMember('n2', {
      lagBytes: replayed,
      lagStages: { sent: stage(sent), written: stage(written), flushed: stage(flushed), replayed: stage(replayed) },
    });
  };

  it('uses the stages that the primary reports', () => {
    expect(computeReplicationStageLags(primary, seen(0, 1000, 2000, 3000))).toEqual([
      { name: 'sent', bytes: 0, ms: 0 },
      { name: 'written', bytes: 1000, ms: 1 },
      { name: 'flushed', bytes: 2000, ms: 2 },
      { name: 'replayed', bytes: 3000, ms: 3 },
    ]);
  });

  it('shows no lag from the last positions of an unreachable replica', () => {
    const replica = makeMember('n2', { lagBytes: null, receiveLsn: '1/00000100', replayLsn: '1/00000100' });
    expect(bytesOf(primary, replica)).toEqual([null, null, null, null]);
  });

  it('falls back to the positions that the replica reports', () => {
    expect(bytesOf(primary, makeMember('n2', { receiveLsn: '1/00000080', replayLsn: '0/FFFFFFF0' }))).toEqual([
      null,
      128,
      null,
      272,
    ]);
    expect(bytesOf(primary, makeMember('n2', { receiveLsn: '1/00000200', replayLsn: '1/00000200' }))).toEqual([
      null,
      0,
      null,
      0,
    ]);
    expect(bytesOf(undefined, makeMember('n2'))).toEqual([null, null, null, null]);
  });

  it.each([
    [seen(0, 0, 0, 0), null],
    [seen(0, 0, 0, 30_000_000), 'replayed'],
    [seen(0, 0, 20_000_000, 30_000_000), 'flushed'],
    [seen(0, 29_000_000, 29_000_000, 30_000_000), 'written'],
    [seen(30_000_000, 30_000_000, 30_000_000, 30_000_000), 'sent'],
    [seen(0, 0, 0, 1000), null],
  ])('finds the stage at which the most WAL is queued (%#)', (member, slow) => {
    expect(findSlowestStage(computeReplicationStageLags(primary, member), member)).toBe(slow);
  });
});

describe('a delayed or cascading replica', () => {
  it.each([
    [{}, null],
    [{ applyDelayMs: 3_600_000 }, '1 h delayed'],
    [{ applyDelayMs: 5_400_000 }, '1 h 30 min delayed'],
    [{ cascade: { upstream: 'n2', from: 'n2' } }, 'streams from n2'],
    [{ cascade: { upstream: 'n2', from: 'n1' } }, 'streams from n1 instead of n2'],
    [{ cascade: { upstream: 'n2', from: null }, applyDelayMs: 1000 }, '1.00 s delayed · waits for n2'],
  ])('is described (%#)', (change, words) => {
    expect(describeApplyDelayAndUpstream(makeMember('n4', change))).toBe(words);
  });

  it('has its current or configured upstream as its source', () => {
    const from = (cascade: MemberStatus['cascade']) => findUpstream(makeMember('n4', { cascade }), makeStatus());
    expect([undefined, { upstream: 'n2', from: 'n3' }, { upstream: 'n2', from: null }].map(from)).toEqual([
      'n1',
      'n3',
      'n2',
    ]);
  });

  it('lags only if it is behind by more than its delay', () => {
    const behind = { lagBytes: 40_000_000, lagMs: 59_000 };
    expect(isLagging(makeMember('n4', behind))).toBe(true);
    expect(isLagging(makeMember('n4', { ...behind, applyDelayMs: 60_000 }))).toBe(false);
    expect(isLagging(makeMember('n4', { ...behind, applyDelayMs: 50_000 }))).toBe(true);
  });
});

describe('notices', () => {
  it('show the status summary for a healthy cluster', () => {
    expect(buildHealthNotices(makeStatus(), LIVE)).toEqual([
      { severity: 'good', title: 'Healthy', text: 'n1 is the primary of term 3 with 2 replicas.' },
    ]);
  });

  it('are complete and ordered by severity', () => {
    const status = makeStatus({
      verdict: 'degraded',
      paused: true,
      durability: { mode: 'quorum', acks: 0, cohort: [], protected: false },
      alarms: [{ member: 'n3', code: 'foreign-data', message: 'n3 holds data of another cluster.' }],
    });
    const lost = { kind: 'lost', sinceMs: 0, reason: 'no connection' } as const;
    expect(buildHealthNotices(status, lost).map(notice => [notice.severity, notice.title])).toEqual([
      ['danger', 'No contact'],
      ['danger', 'n3 holds data of another cluster.'],
      ['danger', 'Writes are not protected'],
      ['warning', 'Paused'],
      ['warning', 'Degraded'],
    ]);
  });

  it('count the held statements when there is no primary', () => {
    const status = makeStatus({
      verdict: 'no-primary',
      summary: 'No primary: an election is under way.',
      router: { ...makeStatus().router, held: 37 },
    });
    expect(buildHealthNotices(status, LIVE)[0]).toEqual({
      severity: 'danger',
      title: 'No primary',
      text: 'An election is under way. 37 statements waiting.',
    });
  });

  it.each(['n1 is starting.', 'n1, the primary, is starting.'])('do not capitalize the member name in: %s', text => {
    const status = makeStatus({ verdict: 'no-primary', summary: `No primary: ${text}` });
    expect(buildHealthNotices(status, LIVE)[0].text).toBe(text);
  });

  it('show async durability as a note, not a warning', () => {
    const durability = { mode: 'async', acks: 0, cohort: [], protected: false } as const;
    expect(buildHealthNotices(makeStatus({ durability }), LIVE)[0]).toMatchObject({
      severity: 'note',
      title: 'Asynchronous replication',
    });
  });

  it('distinguish a single-member cluster from one that has lost its replicas', () => {
    const durability = { mode: 'quorum', acks: 0, cohort: [], protected: false } as const;
    expect(
      buildHealthNotices(makeStatus({ durability, members: [makeMember('n1', { role: 'primary' })] }), LIVE)[0]
        .severity,
    ).toBe('warning');
    expect(buildHealthNotices(makeStatus({ durability }), LIVE)[0].severity).toBe('danger');
  });
});

describe('logical slots', () => {
  const kept = {
    name: 'kept',
    survivesFailover: true,
    survivesSwitchover: true,
    lostInFailoverTo: [],
    lostInSwitchoverTo: [],
    failoverProblem: null,
  };
  const atRisk = {
    ...kept,
    name: 'cdc',
    survivesFailover: false,
    lostInFailoverTo: ['n2', 'n3'],
    failoverProblem: 'No copy.',
  };

  it('are counted on the card of the primary', () => {
    expect([undefined, [kept], [kept, atRisk]].map(summarizeLogicalSlots)).toEqual(['none', '1', '2, 1 at risk']);
  });

  it('give a warning if a failover would lose them', () => {
    expect(buildHealthNotices(makeStatus({ logicalSlots: [kept, atRisk] }), LIVE).slice(1)).toEqual([
      {
        severity: 'warning',
        title: 'The logical slot cdc is at risk',
        text: 'A failover to n2 or n3 would lose it. No copy. A switchover keeps it.',
      },
    ]);
  });
});

describe('events', () => {
  const events = makeEvents([
    [1, 'server-exited', 3, 'n1', 'signal SIGKILL'],
    [2, 'term-raised', 4, 'n2', 'n1 is gone'],
    [3, 'router-held', 4, null, 'no primary'],
  ]);

  it('are deduplicated when the stream repeats some after a reconnection', () => {
    expect(appendEvents(events.slice(0, 2), events).map(event => event.id)).toEqual([1, 2, 3]);
    expect(appendEvents(events, events)).toBe(events);
  });

  it('are limited in number, dropping the oldest', () => {
    const many = makeEvents(Array.from({ length: MAX_EVENTS + 5 }, (_, i) => [i, 'decision', null, null] as const));
    expect(appendEvents([], many)).toHaveLength(MAX_EVENTS);
    expect(appendEvents([], many)[0]?.id).toBe(6);
  });

  it('are filtered by group and by all search words', () => {
    const ids = (group: EventGroup, text: string): readonly number[] =>
      events
        .filter(event => matchesEventFilter(event, event.term === 4 ? 'failover' : '', { group, text }))
        .map(event => event.id);
    expect(ids('all', '')).toEqual([1, 2, 3]);
    expect(ids('members', '')).toEqual([1]);
    expect(ids('all', 'FAILOVER')).toEqual([2, 3]);
    expect(ids('elections', 'n2 gone')).toEqual([2]);
    expect(ids('router', 'n2')).toEqual([]);
  });
});

describe('operations', () => {
  it('become requests of the API', () => {
    expect(toApiRequest({ kind: 'switchover', to: 'n2' })).toEqual({
      method: 'POST',
      path: 'switchover',
      body: { to: 'n2' },
    });
    expect(toApiRequest({ kind: 'remove-replica', id: 'n/3' })).toEqual({
      method: 'DELETE',
      path: 'replicas/n%2F3',
      body: {},
    });
    expect(toApiRequest({ kind: 'failover', acceptDataLoss: true }).body).toEqual({ acceptDataLoss: true });
    expect(toApiRequest({ kind: 'resume' })).toEqual({ method: 'POST', path: 'resume', body: {} });
  });

  it('are previewed by the API where the outcome depends on the cluster', () => {
    expect(toDryRunPath({ kind: 'switchover', to: 'n2' })).toBe('plan?kind=switchover&member=n2');
    expect(toDryRunPath({ kind: 'pause' })).toBe('plan?kind=pause');
  });

  it('show the plan of the API, and why it would be refused', () => {
    const refusal = { code: 'cluster-paused', message: 'Paused.', action: 'Resume.', details: {} } as const;
    const preview = buildOperationPreview(
      { kind: 'switchover', to: 'n2' },
      { allowed: false, member: null, steps: [], refusal },
    );
    expect(preview).toMatchObject({
      title: 'Make n2 the primary',
      steps: [],
      refusal: { message: 'Paused.', action: 'Resume.' },
    });
  });

  it('have their labels before the plan has loaded', () => {
    expect(buildOperationPreview({ kind: 'pause' }, null)).toMatchObject({
      buttonStyle: 'danger',
      steps: [],
      refusal: null,
    });
  });
});
