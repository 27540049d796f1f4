// Installs, starts and stops the systemd units of a machine's components.

import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { UnderstudyError } from '@understudy/core/cluster';
import { copyFileSync, existsSync, readFileSync } from '@understudy/os/fs';
import type { MachineComponent } from './files.ts';

const SYSTEM_UNIT_DIRECTORY = '/etc/systemd/system';

/** The unit files of each component. The first one is the unit to start. */
const UNITS_BY_COMPONENT: Readonly<Record<MachineComponent, readonly [service: string, ...string[]]>> = {
  etcd: ['understudy-etcd.service'],
  member: ['understudy-member.service'],
  proxy: ['understudy-proxy.service', 'understudy-proxy.socket'],
};

/**
 * Returns the directory of the unit files that ship with this version of Understudy, in a source checkout or in the
 * published package.
 */
function shippedUnitsDirectory(): string {
  const inCheckout = fileURLToPath(new URL('../../../../packaging/systemd', import.meta.url));
  return existsSync(inCheckout) ? inCheckout : fileURLToPath(new URL('../systemd', import.meta.url));
}

/** Detects systemd in the same way as sd_booted(3). */
export function hasSystemd(): boolean {
  return existsSync('/run/systemd/system');
}

export function getSystemdServiceNames(components: readonly MachineComponent[]): readonly string[] {
  return components.map(component => UNITS_BY_COMPONENT[component][0]);
}

export interface UnitFileCheckResult {
  readonly missing: readonly string[];
  /**
   * Installed unit files that differ from the ones shipped with this version of Understudy, because they were edited or
   * installed by another version.
   */
  readonly modified: readonly string[];
}

export function checkUnitFiles(components: readonly MachineComponent[]): UnitFileCheckResult {
  const names = components.flatMap(component => UNITS_BY_COMPONENT[component]);
  const present = names.filter(name => existsSync(join(SYSTEM_UNIT_DIRECTORY, name)));
  const read = (directory: string, name: string): string => readFileSync(join(directory, name), 'utf8');
  return {
    missing: names.filter(name => !present.includes(name)),
    modified: present.filter(name => read(SYSTEM_UNIT_DIRECTORY, name) !== read(shippedUnitsDirectory(), name)),
  };
}

/** Copies the unit files into place and reloads systemd. File system errors propagate. */
export function installUnits(names: readonly string[]): void {
  for (const name of names) copyFileSync(join(shippedUnitsDirectory(), name), join(SYSTEM_UNIT_DIRECTORY, name));
  systemctl('daemon-reload');
}

const unitIs = (query: 'is-active' | 'is-enabled', unit: string): boolean =>
  spawnSync('systemctl', ['--quiet', query, unit]).status === 0;

/** Returns the services that are stopped, disabled, or both. */
export function findStoppedOrDisabledServices(services: readonly string[]): readonly string[] {
  return services.filter(service => !unitIs('is-active', service) || !unitIs('is-enabled', service));
}

/** Returns the units that are running or enabled. */
export function findRunningOrEnabledUnits(components: readonly MachineComponent[]): readonly string[] {
  return components
    .flatMap(component => UNITS_BY_COMPONENT[component])
    .filter(unit => unitIs('is-active', unit) || unitIs('is-enabled', unit));
}

export function enableAndStartServices(services: readonly string[]): void {
  systemctl('enable', '--now', ...services);
}

/**
 * Stops and disables the components' units. This includes the proxy's socket unit, which would otherwise start the
 * proxy again.
 */
export function disableAndStopUnits(components: readonly MachineComponent[]): void {
  const names = components
    .flatMap(component => UNITS_BY_COMPONENT[component])
    .filter(name => existsSync(join(SYSTEM_UNIT_DIRECTORY, name)));
  if (names.length > 0) systemctl('disable', '--now', ...names);
}

/** Creates a group, and an account that cannot log in for each key of `homes`. Throws `systemd-refused`. */
export function createSystemAccounts(homes: Readonly<Record<string, string>>, group: string): void {
  runSystemdTool('systemd-sysusers', [
    '--inline',
    `g ${group} -`,
    ...Object.entries(homes).map(([name, home]) => `u ${name} - - ${home}`),
  ]);
}

const systemctl = (...args: readonly string[]): void => runSystemdTool('systemctl', args);

/** Throws `systemd-refused` if the program fails. */
function runSystemdTool(program: string, args: readonly string[]): void {
  const { status, stderr, error } = spawnSync(program, args, { encoding: 'utf8' });
  if (status === 0) return;
  const reason = (stderr ?? error?.message ?? '').trim().split('\n')[0] ?? '';
  throw new UnderstudyError('systemd-refused', { command: `${program} ${args.join(' ')}`, why: reason });
}
