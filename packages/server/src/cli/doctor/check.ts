// The types of `doctor` checks, and constructors for their results.

import type { LoadedSettings } from '../../settings/load.ts';
import type { LocalCluster } from '../client/target.ts';

/** The result of a check. `warn` means that a cluster can run, but with limitations. */
export interface DoctorResult {
  readonly name: string;
  readonly result: 'ok' | 'warn' | 'fail';
  readonly message: string;
  /** The suggested fix, or null if none is needed. */
  readonly action: string | null;
}

/** The settings and the cluster that the checks examine. */
export interface DoctorContext {
  readonly loadedSettings: LoadedSettings;
  readonly cluster: LocalCluster;
}

export type DoctorCheck = (context: DoctorContext) => Promise<DoctorResult> | DoctorResult;

export function passedResult(name: string, message: string): DoctorResult {
  return { name, result: 'ok', message, action: null };
}

export function warningResult(name: string, message: string, action: string): DoctorResult {
  return { name, result: 'warn', message, action };
}

export function failedResult(name: string, message: string, action: string): DoctorResult {
  return { name, result: 'fail', message, action };
}
