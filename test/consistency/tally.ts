// The counters that the workloads of the consistency test have in common.

import { AnomalyCounts, type CheckedLevel } from './checker.ts';

/** The results and errors that the clients of one workload have observed. */
export class WorkloadStats {
  readonly anomalies: AnomalyCounts = new AnomalyCounts();
  /** Read counts by level and then by the port of the server that answered. */
  readonly reads: Record<CheckedLevel, Map<number, number>> = {
    strong: new Map(),
    transaction: new Map(),
    session: new Map(),
    token: new Map(),
    bounded: new Map(),
    eventual: new Map(),
  };
  /** Unexpected errors that reached a client. */
  readonly unexpectedErrors: string[] = [];
  writes = 0;
  /** Number of writes whose outcome is unknown. */
  unknown = 0;

  recordRead(level: CheckedLevel, port: number): void {
    const ports = this.reads[level];
    ports.set(port, (ports.get(port) ?? 0) + 1);
  }

  recordFailedRead({ code = '', message }: { readonly code?: string; readonly message: string }): void {
    this.unexpectedErrors.push(`read: ${code} ${message}`);
  }

  /** A write on a lost primary may fail with 40001 or 08007, but keeps its connection. Other errors are unexpected. */
  recordFailedWrite({ code = '', message, severity }: { code?: string; message: string; severity?: string }): void {
    if ((code !== '40001' && code !== '08007') || severity === 'FATAL')
      this.unexpectedErrors.push(`write: ${code} ${message}`);
    this.unknown += 1;
  }
}

/** A short pause between a client's steps, so that the servers are not saturated. */
const PAUSE_MS = 2;

export function pause(): Promise<void> {
  return new Promise(resolve => setTimeout(resolve, PAUSE_MS));
}
