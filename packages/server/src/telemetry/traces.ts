// Starts OpenTelemetry tracing for a cluster. This module is loaded only if tracing is configured.

import { randomBytes } from 'node:crypto';
import type { MemberId, TermRecord } from '@understudy/core/cluster';
import type { ClusterFacade } from '../api/facade.ts';
import { PrimaryChangeTracker } from '../api/metrics/completed-terms.ts';
import { TraceExporter } from './exporter.ts';
import type { TraceSettings } from './settings.ts';
import { buildFailoverSpans, buildStatementSampleSpans, type RandomIdGenerator } from './spans.ts';

export interface TraceOptions {
  readonly settings: TraceSettings;
  readonly version: string;
  /**
   * The ID of the local member, or null in a single-machine cluster. Every machine sees each failover, so to avoid
   * duplicates only the new primary's machine exports the failover's trace.
   */
  readonly member: MemberId | null;
  readonly warn: (message: string) => void;
}

const createId: RandomIdGenerator = bytes => randomBytes(bytes).toString('hex');

/**
 * Exports a trace for every change of primary and for a representative sample of routed statements. The router samples
 * statements only while something subscribes to them, so sampling costs nothing when tracing is off. Returns a function
 * that flushes the remaining spans and stops tracing.
 */
export function startTracing(
  facade: Pick<ClusterFacade, 'state' | 'subscribe' | 'watchStatements'>,
  { settings, version, member, warn }: TraceOptions,
): () => Promise<void> {
  const exporter = new TraceExporter(settings, version, warn);
  const primaryChanges = new PrimaryChangeTracker(facade);
  const shouldExport = (record: TermRecord): boolean => member === null || record.primary === member;
  const unsubscribe = facade.subscribe(() => {
    for (const record of primaryChanges.takeNewlyEstablishedTerms(facade.state().history))
      if (shouldExport(record)) exporter.add(buildFailoverSpans(record, createId));
  });
  const unwatch = facade.watchStatements(sample => exporter.add(buildStatementSampleSpans(sample, createId)));
  return async () => {
    unsubscribe();
    unwatch();
    await exporter.stop();
  };
}
