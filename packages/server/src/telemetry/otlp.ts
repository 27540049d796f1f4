// Serializes spans in the JSON encoding of the OpenTelemetry protocol (OTLP).

import type { Span, SpanKind } from './spans.ts';

const OTLP_SPAN_KINDS: Readonly<Record<SpanKind, number>> = { internal: 1, client: 3 };

/** Returns the body of an OTLP export request, with IDs in hex and 64-bit numbers as strings. */
export function encodeOtlpRequest(
  spans: readonly Span[],
  resource: Readonly<Record<string, string>>,
  version: string,
): string {
  return JSON.stringify({
    resourceSpans: [
      {
        resource: { attributes: encodeAttributes(resource) },
        scopeSpans: [{ scope: { name: 'understudy', version }, spans: spans.map(encodeSpan) }],
      },
    ],
  });
}

function encodeSpan({ traceId, spanId, parentSpanId, name, kind, startMs, endMs, attributes }: Span): object {
  return {
    traceId,
    spanId,
    ...(parentSpanId === null ? {} : { parentSpanId }),
    name,
    kind: OTLP_SPAN_KINDS[kind],
    startTimeUnixNano: toNanoseconds(startMs),
    endTimeUnixNano: toNanoseconds(endMs),
    attributes: encodeAttributes(attributes),
  };
}

/**
 * Converts milliseconds to nanoseconds, as a decimal string. The value is rounded to microseconds, which is the clock's
 * resolution.
 */
function toNanoseconds(ms: number): string {
  return `${Math.round(ms * 1000)}000`;
}

function encodeAttributes(values: Readonly<Record<string, string | number>>): readonly object[] {
  return Object.entries(values).map(([key, value]) => ({
    key,
    value:
      typeof value === 'string'
        ? { stringValue: value }
        : Number.isInteger(value)
          ? { intValue: String(value) }
          : { doubleValue: value },
  }));
}
