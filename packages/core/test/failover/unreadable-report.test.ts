import { expect, it } from 'vitest';
import { createUnreadableReport, parseJsonWithLsns, stringifyWithLsns } from '../../src/cluster/index.ts';
import { collectVotes } from '../../src/failover/election/votes.ts';
import { decideNextActions } from '../../src/failover/index.ts';
import { describeUnobservedPeriod } from '../../src/failover/replication/protection.ts';
import { parseMemberReport } from '../../src/schemas/index.ts';
import { buildState, buildView, DEFAULT_RULE, NOW_MS, replica, report, type ViewParts } from './view-builder.ts';

const changesState = (parts: ViewParts): boolean =>
  decideNextActions(buildView(parts), NOW_MS).some(({ action }) => action.kind === 'change-store');

const UNREADABLE_PRIMARY: ViewParts = {
  self: 'n2',
  reports: [createUnreadableReport('n1'), report('n2', replica()), report('n3', replica())],
  local: {
    observed: { proposalAtMs: 0, ruleAtMs: 0, intentAtMs: 0, primaryActiveAtMs: 0 },
    primaryFlush: { term: 7, lsn: 1000n },
  },
};
const SILENT = { ...UNREADABLE_PRIMARY, silentMs: { n1: 60_000 } };

it('a primary with unreadable reports is replaced only once they end', () => {
  expect([changesState(UNREADABLE_PRIMARY), changesState(SILENT)]).toEqual([false, true]);
});

it('an unreadable report is no vote, and no evidence of safe settings', () => {
  const view = buildView(UNREADABLE_PRIMARY);
  expect(collectVotes(view, 7, NOW_MS).map(({ id }) => id)).toEqual(['n2', 'n3']);
  expect(describeUnobservedPeriod(view, DEFAULT_RULE)).not.toBeNull();
});

it('the last readable position of an asynchronous primary does not bound the loss', () => {
  const durability = { ...buildState().durability, mode: 'async' } as const;
  expect(changesState({ ...SILENT, state: { durability, rule: { ...DEFAULT_RULE, cohort: [], acks: 0 } } })).toBe(
    false,
  );
});

it('no empty cluster is created beside a member whose unreadable report may show data', () => {
  const empty = (id: string) => report(id, { kind: 'absent' }, { systemId: null, promisedTerm: 0 });
  const state = { rule: null, proposal: null, systemId: null, creation: { initdb: true, members: 3 } };
  const creates = [empty('n3'), createUnreadableReport('n3')].map(third =>
    changesState({ self: 'n1', state, reports: [empty('n1'), empty('n2'), third] }),
  );
  expect(creates).toEqual([true, false]);
});

it('a report with an infinite age or a mistyped setting is readable', () => {
  const sent = report(
    'n2',
    replica({ receiver: { applicationName: '', streaming: true, lastMessageAgeMs: Infinity } }),
    { limits: { running: {}, configured: { max_connections: NaN } } },
  );
  expect(parseMemberReport(parseJsonWithLsns(stringifyWithLsns(sent)))).toEqual(sent);
});

it('the report of a replica with several ports in primary_conninfo is readable', () => {
  const sent = report('n2', replica({ followsAt: { host: 'a,b', port: Number('5432,5433') } }));
  expect(parseMemberReport(parseJsonWithLsns(stringifyWithLsns(sent)))).toEqual(sent);
});

it("a standby cluster's leader with unreadable reports is replaced only once they end", () => {
  const state = { standby: { source: { hosts: [{ host: 'a.test', port: 5432 }], user: null, tls: null }, sinceMs: 0 } };
  expect([changesState({ ...UNREADABLE_PRIMARY, state }), changesState({ ...SILENT, state })]).toEqual([false, true]);
});
