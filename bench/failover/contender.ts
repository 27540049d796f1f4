// The interface that a high-availability system implements to take part in the failover benchmarks.

import type pg from 'pg';

/** The faults that can be injected into the primary. */
export const FAULTS = ['crash', 'loss', 'hang'] as const;
export type Fault = (typeof FAULTS)[number];

export const FAULT_DESCRIPTIONS: Readonly<Record<Fault, string>> = {
  crash: 'postmaster killed (SIGKILL)',
  loss: 'agent and all of PostgreSQL killed together',
  hang: 'all of PostgreSQL stopped (SIGSTOP), continued later',
};

/**
 * The duration of each failover phase in milliseconds, from the system's own records. Empty if the system keeps none.
 */
export type FailoverPhases = Readonly<Record<string, number>>;

/** A fault that has been injected into a cluster. */
export interface InjectedFault {
  /** Wall-clock time just before the first signal. */
  readonly atMs: number;
  /** Simulates the machine's return: resumes stopped processes and restarts a killed agent. */
  undo(): Promise<void>;
}

/**
 * A high-availability system under test. It creates and removes its own three-member cluster with synchronous
 * replication.
 */
export interface Contender<F extends string = Fault> {
  readonly name: string;
  start(): Promise<void>;
  /** Resolves when there is one primary and both replicas are replicating again. */
  whenReady(): Promise<void>;
  /** Opens a connection that accepts writes. Rejects while there is no primary. */
  connect(): Promise<pg.Client>;
  /**
   * Connects directly to the current primary, bypassing any router. This models a client that never notices a failover.
   */
  connectToPrimary(): Promise<pg.Client>;
  injectFault(fault: F): Promise<InjectedFault>;
  /**
   * Returns the phases of the last failover. `writableAtMs` is the wall-clock time of the first write acknowledged
   * after the fault.
   */
  phases(faultAtMs: number, writableAtMs: number): Promise<FailoverPhases>;
  stop(): Promise<void>;
}
