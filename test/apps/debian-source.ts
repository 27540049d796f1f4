// Downloads source packages from the machine's Debian mirror, without touching the system's apt state.

import { existsSync, mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expectSuccess, run } from '../support/program.ts';
import { CACHE } from './software.ts';

const RELEASES = ['bookworm', 'trixie'];
const KEYRING = '/usr/share/keyrings/debian-archive-keyring.gpg';
const DIRECTORY = join(CACHE, 'sources');
const APT_OPTIONS = [
  `Dir::Etc::sourcelist=${DIRECTORY}/sources.list`,
  'Dir::Etc::sourceparts=-',
  `Dir::State::lists=${DIRECTORY}/lists`,
  `Dir::Cache=${DIRECTORY}`,
].flatMap(option => ['-o', option]);

let listsUpdated: Promise<void> | undefined;

async function updateLists(): Promise<void> {
  const { stdout } = await run('apt-get', ['indextargets', '--format', '$(REPO_URI)', 'Label: Debian']);
  const [mirror] = stdout.split('\n');
  if (!mirror) throw new Error('apt knows no Debian mirror; run apt-get update');
  mkdirSync(join(DIRECTORY, 'lists/partial'), { recursive: true });
  const entries = RELEASES.map(release => `deb-src [signed-by=${KEYRING}] ${mirror} ${release} main\n`);
  writeFileSync(join(DIRECTORY, 'sources.list'), entries.join(''));
  expectSuccess(await run('apt-get', [...APT_OPTIONS, 'update']));
}

/**
 * Returns the cached directory with a package's upstream source. Throws if no release has that version.
 * @param version The upstream version, or its leading parts.
 */
export async function getDebianSource(name: string, version: string): Promise<string> {
  const directory = join(DIRECTORY, `${name}-${version}`);
  if (existsSync(directory)) return directory;
  await (listsUpdated ??= updateLists());
  const { stdout } = await run('apt-cache', [...APT_OPTIONS, 'showsrc', '--only-source', name]);
  const match = new RegExp(`^Version: ((?:\\d+:)?${version.replaceAll('.', '\\.')}\\b.*)$`, 'm').exec(stdout);
  if (match === null)
    throw new Error(`Debian's releases ${RELEASES.join(' and ')} have no source of ${name} ${version}`);
  const cwd = `${directory}.partial`;
  rmSync(cwd, { recursive: true, force: true });
  mkdirSync(cwd);
  const download = ['source', '--only-source', '--download-only', '--tar-only', `${name}=${match[1]}`];
  expectSuccess(await run('apt-get', [...APT_OPTIONS, ...download], { cwd }));
  const archive = readdirSync(cwd).find(file => /\.orig\.tar\.\w+$/.test(file)) ?? '';
  expectSuccess(await run('tar', ['-xf', archive, '--strip-components=1', '--no-same-owner'], { cwd }));
  rmSync(join(cwd, archive));
  renameSync(cwd, directory);
  return directory;
}
