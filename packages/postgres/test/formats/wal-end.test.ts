import { describe, expect, test } from 'vitest';
import { computeWalEnd, type WalEndInputs } from '../../src/formats/wal-end.ts';

const streaming: WalEndInputs = {
  receiveLsn: 200n,
  replayLsn: 150n,
  replayTimeline: 1,
  receivedTimeline: 1,
  startupWaitsForWal: false,
  newestTimeline: 1,
};

describe('computeWalEnd', () => {
  test('is the received position while WAL streams in', () => {
    expect(computeWalEnd(streaming)).toEqual({ timeline: 1, lsn: 200n });
  });

  test('is unknown after a restart, as long as local WAL is replayed', () => {
    expect(computeWalEnd({ ...streaming, receiveLsn: null, receivedTimeline: null })).toBeNull();
  });

  test('is the replayed position once the startup process waits for more', () => {
    expect(computeWalEnd({ ...streaming, receiveLsn: null, receivedTimeline: null, startupWaitsForWal: true })).toEqual(
      {
        timeline: 1,
        lsn: 150n,
      },
    );
  });

  test('is the replayed position when streaming restarted at the start of a segment', () => {
    expect(computeWalEnd({ ...streaming, receiveLsn: 100n })).toEqual({ timeline: 1, lsn: 150n });
  });

  test('is on the received timeline, which may be newer than the replayed one', () => {
    expect(computeWalEnd({ ...streaming, receivedTimeline: 2, newestTimeline: 2 })).toEqual({ timeline: 2, lsn: 200n });
  });

  test('is unknown without a walreceiver while WAL of an unknown timeline waits to be replayed', () => {
    const alone = { ...streaming, receivedTimeline: null };
    expect(computeWalEnd({ ...alone, newestTimeline: 2 })).toBeNull();
    expect(computeWalEnd(alone)).toEqual({ timeline: 1, lsn: 200n });
    expect(computeWalEnd({ ...alone, newestTimeline: 2, replayLsn: 200n, replayTimeline: 2 })).toEqual({
      timeline: 2,
      lsn: 200n,
    });
  });

  test('is unknown before anything was replayed', () => {
    expect(computeWalEnd({ ...streaming, replayLsn: null })).toBeNull();
  });
});
