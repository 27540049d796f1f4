// Measures the CPU time of the router, the servers and the load generator separately.

import { cpuMicroseconds, readProcessTable } from './process-times.ts';

/** The process IDs whose CPU time is measured separately. */
export interface MeteredProcesses {
  readonly router: readonly number[];
  readonly servers: readonly number[];
}

export interface CpuUsage {
  /** CPU time in microseconds. */
  readonly router: number;
  readonly servers: number;
  readonly load: number;
}

/** Measures the CPU time used since its construction. */
export class CpuMeter {
  readonly #processes: MeteredProcesses;
  readonly #load: readonly number[];
  readonly #baseline: CpuUsage;

  constructor(processes: MeteredProcesses, load: readonly number[]) {
    this.#processes = processes;
    this.#load = load;
    this.#baseline = this.#read();
  }

  used(): CpuUsage {
    const now = this.#read();
    return {
      router: now.router - this.#baseline.router,
      servers: now.servers - this.#baseline.servers,
      load: now.load - this.#baseline.load,
    };
  }

  #read(): CpuUsage {
    const table = readProcessTable();
    return {
      router: cpuMicroseconds(table, this.#processes.router),
      servers: cpuMicroseconds(table, this.#processes.servers),
      load: cpuMicroseconds(table, this.#load),
    };
  }
}
