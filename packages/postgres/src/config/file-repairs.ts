// Finds and undoes the edits of configuration files that take the last word from understudy.conf. The user's lines in
// postgresql.conf are never changed: Understudy's include line moves below them.

import { join } from 'node:path';
import { isManagedSetting } from '@understudy/core/cluster';
import { readIfExists } from '@understudy/os';
import { readFile } from '@understudy/os/fs';
import { parseAutoConf } from './auto-conf.ts';
import { rewriteFileAtomically } from './rewrite-file.ts';
import { DURABILITY_SETTINGS, managedSettingNames, renderDefaultsConf } from './settings.ts';
import {
  CONFIG_INCLUDE_LINES,
  parseSettingName,
  readManagedConfig,
  removeAutoConfOverrides,
  restoreManagedConfig,
  writeDefaultsFile,
} from './settings-files.ts';
import type { ServerSpec } from './spec.ts';

export interface FileRepair {
  /** A phrase that names the restored content. */
  readonly description: string;
  /** The text that was found. */
  readonly text: string;
  /** The managed settings that the edit can have changed. For an edit of unknown effect, `DURABILITY_SETTINGS`. */
  readonly names: readonly string[];
  /** Writes the file, without a reload. Throws file system errors. */
  readonly apply: () => Promise<void>;
}

/** Returns one repair for each file that needs it. Throws file system errors. */
export async function planFileRepairs(spec: ServerSpec): Promise<readonly FileRepair[]> {
  const plans = [planManagedConfig, planDefaults, planIncludes, planAutoConf];
  return (await Promise.all(plans.map(plan => plan(spec)))).filter(repair => repair !== null);
}

/**
 * Makes sure that a following change of understudy.conf counts. Never rejects: the change may work regardless, and the
 * periodic repair reports the error.
 */
export async function restoreIncludes(spec: ServerSpec): Promise<void> {
  await (await planIncludes(spec))?.apply().catch(() => undefined);
}

async function planManagedConfig(spec: ServerSpec): Promise<FileRepair | null> {
  const { text, wanted } = await readManagedConfig(spec);
  if (text === wanted) return null;
  const [found, expected] = [parseAutoConf(text), parseAutoConf(wanted)];
  const names = expandIncludes(Object.keys({ ...found, ...expected }).filter(name => found[name] !== expected[name]));
  return { description: 'understudy.conf', text, names, apply: () => restoreManagedConfig(spec) };
}

async function planDefaults({ account, paths, settings }: ServerSpec): Promise<FileRepair | null> {
  const description = 'understudy-defaults.conf';
  const text = await readIfExists(join(paths.dataDirectory, description));
  if (text === renderDefaultsConf(settings)) return null;
  return { description, text, names: [], apply: () => writeDefaultsFile(account, paths.dataDirectory, settings) };
}

async function planAutoConf({ account, paths, provider }: ServerSpec): Promise<FileRepair | null> {
  const text = await readIfExists(join(paths.dataDirectory, 'postgresql.auto.conf'));
  const managed = managedSettingNames(provider.version.major);
  const names = text
    .split('\n')
    .map(parseSettingName)
    .filter(name => managed.has(name));
  const apply = () => removeAutoConfOverrides(account, paths.dataDirectory, provider.version.major);
  return names.length === 0
    ? null
    : { description: `${names.join(', ')}, which failover depends on`, text, names, apply };
}

const MANAGED_INCLUDE = /^\s*include\s*=?\s*'(.*\/)?understudy\.conf'/i;

async function planIncludes(spec: ServerSpec): Promise<FileRepair | null> {
  const path = join(spec.paths.dataDirectory, 'postgresql.conf');
  // latin1 preserves every byte. Only the user can replace a lost file, which PostgreSQL itself reports.
  const text = await readFile(path, 'latin1').catch(() => null);
  if (text === null) return null;
  const lines = text.split('\n');
  const index = lines.findLastIndex(line => MANAGED_INCLUDE.test(line));
  const managed = managedSettingNames(spec.provider.version.major);
  const later = lines
    .slice(index + 1)
    .map(parseSettingName)
    .filter(name => managed.has(name) || isManagedSetting(name));
  if (index >= 0 && later.length === 0) return null;
  const kept = lines
    .filter((_, each) => each !== index)
    .join('\n')
    .replace(/\n?$/, '\n');
  const hasDefaults = /^include = '.*understudy-defaults\.conf'/m.test(text);
  const missing = hasDefaults ? "include = 'understudy.conf'\n" : CONFIG_INCLUDE_LINES;
  const added = index < 0 ? missing : `${lines[index]}\n`;
  return {
    description: 'the inclusion of understudy.conf at the end of postgresql.conf',
    text,
    names: index < 0 ? DURABILITY_SETTINGS : expandIncludes(later),
    apply: () => rewriteFileAtomically(path, Buffer.from(kept + added, 'latin1')),
  };
}

function expandIncludes(names: readonly string[]): readonly string[] {
  return names.flatMap(name => (name.startsWith('include') ? DURABILITY_SETTINGS : name));
}
