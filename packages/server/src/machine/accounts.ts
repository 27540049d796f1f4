// Creates the accounts under which the systemd units run, and gives each the files that its service needs.

import { spawnSync } from 'node:child_process';
import { dirname, join } from 'node:path';
import { findAccount, type OsAccount, SERVICE_ACCOUNTS } from '@understudy/os';
import {
  chmodSync,
  chownSync,
  existsSync,
  lchownSync,
  lstatSync,
  mkdirSync,
  readdirSync,
  statSync,
} from '@understudy/os/fs';
import { ensureTraversableDirectory } from '../cluster-dir/directory.ts';
import { SECRET_FILE_READERS } from './config-files.ts';
import type { MachineComponent, MachineConfig, MachineSetupStep } from './files.ts';
import { createSystemAccounts } from './systemd.ts';

/** The units' `SupplementaryGroups=`. It can read the configuration and the machine's key. */
const SHARED_GROUP = 'understudy';
/** A member may download PostgreSQL into its home directory. */
const MEMBER_HOME = '/var/lib/postgresql';

const getent = (database: string, name: string): string =>
  spawnSync('getent', [database, name], { encoding: 'utf8' }).stdout ?? '';
const accountOf = (component: MachineComponent): OsAccount | null =>
  findAccount(getent('passwd', SERVICE_ACCOUNTS[component]), SERVICE_ACCOUNTS[component]);
/** NaN while the group does not exist. */
const sharedGroupId = (): number => Number(getent('group', SHARED_GROUP).split(':')[2]);

/** Returns the steps that remain. Each looks up the accounts when it runs, because the first may create them. */
export function planServiceAccounts(machine: MachineConfig): readonly MachineSetupStep[] {
  const steps: MachineSetupStep[] = [];
  const missing = machine.components
    .filter(component => !accountOf(component))
    .map(component => SERVICE_ACCOUNTS[component]);
  if (missing.length > 0 || Number.isNaN(sharedGroupId()))
    steps.push({
      description: `Create ${[`the group ${SHARED_GROUP}`, ...missing.map(name => `the account ${name}`)].join(', ')}.`,
      run: () => {
        createSystemAccounts(
          Object.fromEntries(missing.map(name => [name, name === SERVICE_ACCOUNTS.member ? MEMBER_HOME : '/'])),
          SHARED_GROUP,
        );
        if (missing.includes(SERVICE_ACCOUNTS.member) && mkdirSync(MEMBER_HOME, { recursive: true }))
          giveTree(MEMBER_HOME, accountOf('member')!);
      },
    });
  if (listWrongPermissions(machine).length > 0)
    steps.push({
      description: `Let each service read only its own secrets in ${machine.directory}.`,
      run: () => {
        for (const { path, gid, mode } of listWrongPermissions(machine)) {
          chownSync(path, 0, gid);
          chmodSync(path, mode);
        }
      },
    });
  for (const [component, path] of machine.dataDirectories)
    if ((statSync(path, { throwIfNoEntry: false })?.uid ?? 0) === 0)
      steps.push({
        description: `Give ${path} to the account ${SERVICE_ACCOUNTS[component]}.`,
        run: async () => {
          await ensureTraversableDirectory(dirname(path));
          mkdirSync(path, { recursive: true, mode: 0o700 });
          giveTree(`${path}/`, accountOf(component)!);
        },
      });
  return steps;
}

/** The files stay root's, so that no service can change its own configuration. */
function listWrongPermissions({ directory, components }: MachineConfig): { path: string; gid: number; mode: number }[] {
  const groupOf = (component: MachineComponent): number =>
    components.includes(component) ? (accountOf(component)?.gid ?? Number.NaN) : 0;
  const shared = sharedGroupId();
  const files = [
    ...['ca.crt', 'machine.crt', 'machine.key'].map(name => [name, shared] as const),
    ...components.map(component => [`${component}.yaml`, groupOf(component)] as const),
    ...Object.entries(SECRET_FILE_READERS).map(([name, reader]) => [name, groupOf(reader)] as const),
  ];
  return [
    ...files.map(([name, gid]) => ({ path: join(directory, name), gid, mode: 0o640 })),
    { path: directory, gid: shared, mode: 0o750 },
  ].filter(({ path, gid, mode }) => {
    const stats = existsSync(path) && statSync(path);
    return stats && (stats.gid !== gid || (stats.mode & 0o777) !== mode);
  });
}

/**
 * Gives away what root has left in a data directory. A directory goes after its content, so that root never works in
 * one that the account can change.
 */
function giveTree(path: string, account: OsAccount): void {
  const stats = lstatSync(path);
  if (stats.uid !== 0) return;
  if (stats.isDirectory()) for (const name of readdirSync(path)) giveTree(join(path, name), account);
  lchownSync(path, account.uid, account.gid);
}
