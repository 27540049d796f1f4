// The versions of Understudy that run in a cluster. A version ignores the parts of the cluster state that it does not
// know. Where that would be unsafe, the part is a named feature, which every member and proxy must have.

import { UnderstudyError } from './errors.ts';

/** The features of this version. Names are never removed. */
export const FEATURES = ['access-rules', 'shared-settings', 'major-upgrade', 'login-methods'] as const;
export type Feature = (typeof FEATURES)[number];

/** What a member or proxy reports about its installation of Understudy. */
export interface Software {
  readonly version: string;
  readonly features: readonly string[];
}

/** The name of each member and proxy, with its software if it has reported that. */
export type SoftwareList = readonly (readonly [name: string, software: Software | undefined])[];

/** Throws `feature-unsupported` unless all the services have all the features. */
export function requireFeatures(features: readonly string[], services: SoftwareList): void {
  for (const feature of features) {
    const names = services.filter(([, software]) => !software?.features.includes(feature)).map(([name]) => name);
    if (names.length > 0) throw new UnderstudyError('feature-unsupported', { feature, names: names.join(', ') });
  }
}

/** Returns the value of the state's `requiredFeatures` once the feature is, or is no longer, in use. */
export function updateRequiredFeatures(
  required: readonly string[] | undefined,
  feature: Feature,
  isInUse: boolean,
): readonly string[] {
  return [...(required ?? []).filter(name => name !== feature), ...(isInUse ? [feature] : [])];
}

/** Returns the names of the services by their version, which is `unknown` for those that report none. */
export function groupByVersion(services: SoftwareList): Readonly<Record<string, readonly string[]>> {
  const groups: Record<string, string[]> = {};
  for (const [name, software] of services) (groups[software?.version ?? 'unknown'] ??= []).push(name);
  return groups;
}
