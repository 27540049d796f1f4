// Converts failovers and sampled statements into OpenTelemetry spans.

import { computeFailoverTiming, type TermRecord } from '@understudy/core/cluster';
import type { RoutedStatement, StatementSample } from '@understudy/core/routing';

export type SpanKind = 'internal' | 'client';

/** An OpenTelemetry span. Times are wall clock milliseconds. */
export interface Span {
  readonly traceId: string;
  readonly spanId: string;
  readonly parentSpanId: string | null;
  readonly name: string;
  readonly kind: SpanKind;
  readonly startMs: number;
  readonly endMs: number;
  readonly attributes: Readonly<Record<string, string | number>>;
}

/** Returns a random ID of the given number of bytes, in hex. */
export type RandomIdGenerator = (bytes: 8 | 16) => string;

/** Returns a root span for a change of primary, and a child span for each completed phase. */
export function buildFailoverSpans(record: TermRecord, createId: RandomIdGenerator): readonly Span[] {
  const timing = computeFailoverTiming(record);
  const root = {
    traceId: createId(16),
    spanId: createId(8),
    parentSpanId: null,
    name: record.trigger === 'switchover' ? 'switchover' : 'failover',
    kind: 'internal',
    startMs: timing.startedAtMs,
    endMs: timing.phases.reduce((atMs, { ms }) => atMs + ms, timing.startedAtMs),
    attributes: {
      'understudy.term': record.term,
      'understudy.primary': record.primary,
      'understudy.trigger': record.trigger,
      'understudy.reason': record.reason,
      'understudy.lost_bytes': record.lostBytes,
    },
  } satisfies Span;
  let phaseStartMs = root.startMs;
  const children = timing.phases.map(({ name, ms }): Span => {
    const startMs = phaseStartMs;
    phaseStartMs += ms;
    return {
      ...root,
      spanId: createId(8),
      parentSpanId: root.spanId,
      name,
      startMs,
      endMs: phaseStartMs,
      attributes: {},
    };
  });
  return [root, ...children];
}

/**
 * Returns, for each sampled statement, a root span from its arrival to its response, with child spans for the wait (if
 * any) and the execution.
 */
export function buildStatementSampleSpans(
  { statements, seen }: StatementSample,
  createId: RandomIdGenerator,
): readonly Span[] {
  return statements.flatMap(statement => buildStatementSpans(statement, seen / statements.length, createId));
}

function buildStatementSpans(
  { text, kind, member, reason, waitMs, runMs, endedAtMs }: RoutedStatement,
  sampleWeight: number,
  createId: RandomIdGenerator,
): readonly Span[] {
  const startMs = endedAtMs - runMs - waitMs;
  const root = {
    traceId: createId(16),
    spanId: createId(8),
    parentSpanId: null,
    name: `route ${kind}`,
    kind: 'internal',
    startMs,
    endMs: endedAtMs,
    attributes: { 'understudy.member': member, 'understudy.reason': reason, 'understudy.stands_for': sampleWeight },
  } satisfies Span;
  const child = { ...root, parentSpanId: root.spanId };
  const wait: Span = { ...child, spanId: createId(8), name: 'wait', endMs: startMs + waitMs, attributes: {} };
  const run: Span = {
    ...child,
    spanId: createId(8),
    name: `run on ${member}`,
    kind: 'client',
    startMs: startMs + waitMs,
    attributes: { 'db.system.name': 'postgresql', 'db.query.text': text },
  };
  return waitMs > 0 ? [root, wait, run] : [root, run];
}
