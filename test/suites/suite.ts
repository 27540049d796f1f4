// The interface of an outside test suite.

import type { Software } from '../apps/software.ts';

export interface TestResult {
  /** The suite's own verdict. */
  readonly status: 'passed' | 'failed' | 'skipped';
  /** The server's answers, if the suite records them. */
  readonly output?: string;
}

/** The results of one module, by the name of the test. */
export type Results = Readonly<Record<string, TestResult>>;

/** What a module runs against: the router or a server. */
export interface Target {
  /** The URL of a new, empty database, for a superuser. */
  readonly url: URL;
  /** The same database on each replica, bypassing the router. */
  readonly replicaUrls: readonly string[];
  /** An empty directory. */
  readonly directory: string;
  sql(text: string): Promise<void>;
  /**
   * Runs a program with libpq's variables set for `url`, and returns its stdout and stderr together. Throws if the
   * program hangs.
   */
  run(command: readonly string[], options?: { cwd?: string; env?: NodeJS.ProcessEnv; input?: string }): Promise<string>;
}

export interface Suite {
  readonly title: string;
  readonly software: Software;
  /** The name of the database, if the tests expect one. */
  readonly database?: string;
  /** The parts of the suite that are run. */
  readonly modules: readonly string[];
  run(module: string, target: Target): Promise<Results>;
}

export const words = (text: string): string[] => text.trim().split(/\s+/);
