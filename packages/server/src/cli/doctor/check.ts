// The types of `doctor` checks, and constructors for their results.

import type { LocalCluster } from '../target.ts';
import type { LoadedSettings } from '../../settings/load.ts';

/** The result of a check. `warn` means that a cluster can run, but with limitations. */
export interface Finding {
  readonly name: string;
  readonly result: 'ok' | 'warn' | 'fail';
  readonly message: string;
  /** The suggested fix, or null if none is needed. */
  readonly action: string | null;
}

/** The settings and the cluster that the checks examine. */
export interface Patient {
  readonly loaded: LoadedSettings;
  readonly cluster: LocalCluster;
}

export type Check = (patient: Patient) => Promise<Finding> | Finding;

export function ok(name: string, message: string): Finding {
  return { name, result: 'ok', message, action: null };
}

export function warn(name: string, message: string, action: string): Finding {
  return { name, result: 'warn', message, action };
}

export function fail(name: string, message: string, action: string): Finding {
  return { name, result: 'fail', message, action };
}
