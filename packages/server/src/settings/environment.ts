// Reads settings from UNDERSTUDY_* environment variables.

import { didYouMean, SETTING_KEYS, UnderstudyError } from '@understudy/core/cluster';

const PREFIX = 'UNDERSTUDY_';

/**
 * UNDERSTUDY_* variables that are not settings. They hold paths, addresses, and secrets that must not appear on a
 * command line.
 */
const NON_SETTING_VARIABLES: readonly string[] = [
  'UNDERSTUDY_CONFIG',
  'UNDERSTUDY_URL',
  'UNDERSTUDY_TOKEN',
  'UNDERSTUDY_CA',
  'UNDERSTUDY_SERVERS',
  'UNDERSTUDY_ROUTER_PASSWORD',
];

/**
 * Matches `NAME=value` of the variables that the kubelet sets for a Service whose name begins with "understudy".
 * https://kubernetes.io/docs/concepts/services-networking/service/#environment-variables
 */
const SERVICE_LINK = /^\w+_(SERVICE_(HOST|PORT)\w*=|PORT_\d+_(TCP|UDP|SCTP)\w*=|PORT=(tcp|udp|sctp):)/;

/** Returns the environment variable of a setting: `failover.leaseMs` becomes UNDERSTUDY_FAILOVER_LEASE_MS. */
export function toEnvironmentVariableName(key: string): string {
  const snakeCaseKey = key.replaceAll('.', '_').replaceAll(/[A-Z]/g, letter => `_${letter}`);
  return PREFIX + snakeCaseKey.toUpperCase();
}

/**
 * Returns the unparsed values of the UNDERSTUDY_* variables, indexed by setting key. An empty variable counts as unset.
 * Throws `unknown-key`.
 */
export function settingsFromEnvironment(
  env: Readonly<Record<string, string | undefined>>,
): ReadonlyMap<string, string> {
  const variables = Object.entries(env).filter(
    ([name, value]) =>
      name.startsWith(PREFIX) &&
      value &&
      !NON_SETTING_VARIABLES.includes(name) &&
      !SERVICE_LINK.test(`${name}=${value}`),
  );
  const keysByVariable = new Map(SETTING_KEYS.map(key => [toEnvironmentVariableName(key), key]));
  const valuesByKey = new Map<string, string>();
  for (const [name, value = ''] of variables) {
    const key = keysByVariable.get(name);
    if (key === undefined) {
      throw new UnderstudyError('unknown-key', {
        key: name,
        path: 'the environment',
        hint: didYouMean(name, [...keysByVariable.keys(), ...NON_SETTING_VARIABLES]),
      });
    }
    valuesByKey.set(key, value);
  }
  return valuesByKey;
}
