import type { MemberReport } from '@understudy/core/cluster';
import { expect, test } from 'vitest';
import { makeReport } from '../../../store/test/fixture.ts';
import { ProgressReporter } from '../../src/supervisor/progress-reporter.ts';

const absent = { kind: 'absent' } as const;
const stopped = { kind: 'stopped', cleanShutdown: false, timeline: 1, checkpointLsn: 0n, crashed: true } as const;
const starting = { kind: 'starting' } as const;
const failing = { kind: 'failing', forMs: 1, was: 'primary', fault: 'fsync' } as const;
const cloning = (bytesDone: number, bytesTotal: number | null) => ({ kind: 'cloning', bytesDone, bytesTotal }) as const;

function progressLines(...reports: readonly Partial<MemberReport>[]): readonly string[] {
  const lines: string[] = [];
  const reporter = new ProgressReporter(event => {
    const bytes = event.bytesDone === undefined ? '' : ` ${event.bytesDone}/${event.bytesTotal ?? '?'}`;
    lines.push(`${event.state} ${event.step}${bytes}: ${event.message}`);
  });
  for (const report of reports) reporter.onMemberReport(makeReport('n2', report));
  return lines;
}

test('the first member runs initdb and starts', () => {
  expect(
    progressLines(
      { server: absent, operation: { kind: 'initdb' } },
      { server: absent, operation: { kind: 'initdb' } },
      { server: { ...stopped, crashed: false } },
      { server: stopped, operation: { kind: 'starting' } },
      { server: starting },
      { server: failing },
      { server: failing },
    ),
  ).toEqual([
    'begin initdb: n2: creating a database',
    'done initdb: n2: database created',
    'begin start: n2: starting PostgreSQL',
    'done start: n2: PostgreSQL is running',
  ]);
});

test('a clone reports its progress and is followed by the start', () => {
  expect(
    progressLines(
      { server: absent, operation: cloning(0, null) },
      { server: absent, operation: cloning(10, 20) },
      { server: stopped },
      { server: stopped, operation: { kind: 'starting' } },
    ),
  ).toEqual([
    'begin clone: n2: copying the primary',
    'progress clone 0/?: n2: copying the primary',
    'progress clone 10/20: n2: copying the primary',
    'done clone: n2: copy complete',
    'begin start: n2: starting PostgreSQL',
  ]);
});

test('a failed clone is reported as failed', () => {
  expect(
    progressLines({ server: absent, operation: cloning(5, 20) }, { server: absent, failure: 'no space' }).at(-1),
  ).toBe('failed clone: n2: copying the primary failed, and is retried: no space');
});

test('a failed initdb or start is reported as failed', () => {
  expect(
    progressLines({ server: absent, operation: { kind: 'initdb' } }, { server: absent, failure: 'no space' }).at(-1),
  ).toMatch(/^failed initdb/);
  expect(
    progressLines({ server: stopped, operation: { kind: 'starting' } }, { server: stopped, failure: 'FATAL: a' }).at(
      -1,
    ),
  ).toMatch(/^failed start/);
});

test('a start that keeps failing is reported once for each cause', () => {
  const attempt = (failure: string) => [{ server: starting }, { server: stopped }, { server: stopped, failure }];
  expect(progressLines(...attempt('FATAL: a'), ...attempt('FATAL: a'), ...attempt('FATAL: b'))).toEqual([
    'begin start: n2: starting PostgreSQL',
    'failed start: n2: starting PostgreSQL failed, and is retried: FATAL: a',
    'failed start: n2: starting PostgreSQL failed, and is retried: FATAL: b',
  ]);
});

test('members are tracked separately', () => {
  const lines: string[] = [];
  const reporter = new ProgressReporter(({ member, state, step }) => lines.push(`${member} ${state} ${step}`));
  reporter.onMemberReport(makeReport('n1', { operation: { kind: 'initdb' } }));
  reporter.onMemberReport(makeReport('n2', { server: absent, operation: { kind: 'initdb' } }));
  reporter.onMemberReport(makeReport('n1'));
  expect(lines).toEqual(['n1 begin initdb', 'n2 begin initdb', 'n1 done initdb']);
});
