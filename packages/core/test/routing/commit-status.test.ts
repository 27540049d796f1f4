import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { XidBoundaryHistory } from '../../src/routing/index.ts';
import { topologyWithTimelines } from './timeline-fixtures.ts';

/**
 * A record in a model WAL. A new primary continues from a prefix of the WAL and assigns transaction IDs as PostgreSQL
 * does.
 */
interface WalRecord {
  readonly xid: number;
  /** Identifies the transaction uniquely, even if its XID is reused. */
  readonly transaction: number;
  readonly kind: 'write' | 'commit';
}

type Step =
  | { readonly kind: 'begin' }
  /** Commits the open transaction at this index. */
  | { readonly kind: 'commit'; readonly at: number }
  /**
   * The new primary has this share of the WAL. Direct clients commit `writes` transactions on it before any router
   * learns of the failover.
   */
  | { readonly kind: 'failover'; readonly share: number; readonly writes: number };

/** Deliberate bugs that the property must detect. */
type Fault = 'none' | 'no boundary' | 'boundary taken too late' | 'boundary of the last failover only';

interface LostCommit {
  readonly xid: number;
  readonly transaction: number;
  readonly timeline: number;
}

/** Returns the commits whose status was resolved incorrectly. */
function findWrongStatuses(steps: readonly Step[], fault: Fault): readonly string[] {
  let wal: WalRecord[] = [];
  /** The current primary's timeline history, with the WAL index at which each timeline began. */
  let timelines = [{ id: 1, from: -1 }];
  let lastId = 1;
  let transaction = 0;
  let open: WalRecord[] = [];
  const pending: LostCommit[] = [];
  const boundaries = new XidBoundaryHistory();
  const nextXid = (): number => Math.max(0, ...wal.map(({ xid }) => xid)) + 1;
  const write = (): WalRecord => {
    const record: WalRecord = { xid: nextXid(), transaction: ++transaction, kind: 'write' };
    wal.push(record);
    return record;
  };
  const commit = (of: WalRecord): void => void wal.push({ ...of, kind: 'commit' });
  let topology = topologyWithTimelines([1]);
  for (const step of steps) {
    if (step.kind === 'begin') open.push(write());
    else if (step.kind === 'commit') {
      const [one] = open.splice(step.at % Math.max(1, open.length), 1);
      if (one === undefined) continue;
      commit(one);
      // The commit is never acknowledged: the response is lost with the primary.
      pending.push({ xid: one.xid, transaction: one.transaction, timeline: lastId });
    } else {
      const kept = Math.round(wal.length * step.share);
      wal = wal.slice(0, kept);
      open = [];
      const boundary = nextXid();
      for (let i = 0; i < step.writes; i++) commit(write());
      // A primary that received nothing from a timeline does not descend from it.
      timelines = [...timelines.filter(({ from }) => from < kept), { id: ++lastId, from: kept }];
      const ids = timelines.map(({ id }) => id);
      topology = topologyWithTimelines(ids, String(fault === 'boundary taken too late' ? nextXid() : boundary));
      boundaries.record(topology);
    }
  }
  const ended = timelines.slice(0, -1).map(({ id }) => id);
  return pending
    .filter(({ timeline }) => ended.includes(timeline))
    .flatMap(lost => {
      const isCommitted = wal.some(record => record.kind === 'commit' && record.transaction === lost.transaction);
      const from = fault === 'boundary of the last failover only' ? (ended.at(-1) as number) : lost.timeline;
      const verdict =
        fault === 'no boundary' ? 'query-status' : boundaries.classifyAfterFailover(String(lost.xid), from, topology);
      const reportedCommitted =
        verdict === 'query-status' && wal.some(record => record.kind === 'commit' && record.xid === lost.xid);
      return verdict === 'unknown' || reportedCommitted !== isCommitted
        ? [`${lost.xid} of timeline ${lost.timeline}: reported ${reportedCommitted}, actually ${isCommitted}`]
        : [];
    });
}

const STEPS: fc.Arbitrary<Step[]> = fc.array(
  fc.oneof(
    { weight: 3, arbitrary: fc.constant({ kind: 'begin' } as const) },
    { weight: 3, arbitrary: fc.record({ kind: fc.constant('commit' as const), at: fc.nat(5) }) },
    {
      weight: 1,
      arbitrary: fc.record({
        kind: fc.constant('failover' as const),
        share: fc.double({ min: 0, max: 1, noNaN: true }),
        writes: fc.nat(4),
      }),
    },
  ),
  { maxLength: 40, size: 'max' },
);

test('the status of an in-doubt commit is resolved correctly across any number of failovers', async () => {
  await fc.assert(
    fc.property(STEPS, steps => void expect(findWrongStatuses(steps, 'none')).toEqual([])),
    { seed: 7, numRuns: 3_000 },
  );
});

test.each(['no boundary', 'boundary taken too late', 'boundary of the last failover only'] as const)(
  'the model detects a deliberate bug: %s',
  async fault => {
    const search = fc.assert(
      fc.property(STEPS, steps => findWrongStatuses(steps, fault).length === 0),
      { seed: 7, numRuns: 3_000 },
    );
    await expect(search).rejects.toThrow('Property failed');
  },
);
