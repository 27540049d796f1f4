// Reads the files that `understudy init` generated for a machine, to find out which components run on it and how to
// reach etcd.

import { join, resolve } from 'node:path';
import { UnderstudyError } from '@understudy/core/cluster';
import { existsSync } from '@understudy/os/fs';
import { ETCD_PROXY_USER, ETCD_ROOT_USER, type EtcdCredentials } from '@understudy/store/etcd';
import { parseDocument } from 'yaml';
import { readReferencedFile } from '../settings/file.ts';
import type { LocalEtcdNode } from './etcd-join-plan.ts';

/**
 * The components that can run on a machine. Each has a configuration file, written by `understudy init`, and a systemd
 * unit.
 */
export const MACHINE_COMPONENTS = ['etcd', 'member', 'proxy'] as const;
export type MachineComponent = (typeof MACHINE_COMPONENTS)[number];

/** A machine, as described by the files in its configuration directory. */
export interface MachineConfig {
  readonly directory: string;
  readonly components: readonly MachineComponent[];
  readonly dataDirectories: ReadonlyMap<MachineComponent, string>;
  readonly credentials: EtcdCredentials;
  /** Null if etcd does not run on this machine. */
  readonly etcdNode: EtcdNodeConfig | null;
  /** The client URLs (`https://host:2379`) of all etcd nodes named in the files. */
  readonly etcdEndpoints: readonly string[];
}

/** A pending change to the machine. */
export interface MachineSetupStep {
  readonly description: string;
  run(): void | Promise<void>;
}

export interface EtcdNodeConfig extends LocalEtcdNode {
  readonly file: string;
  readonly dataDirectory: string;
  readonly clientUrl: string;
}

interface EtcdYaml {
  readonly name: string;
  readonly 'data-dir': string;
  readonly 'advertise-client-urls': string;
  readonly 'initial-advertise-peer-urls': string;
  readonly 'initial-cluster': string;
}

interface MemberOrProxyYaml {
  readonly data?: string;
  readonly etcd: { readonly endpoints: readonly string[] };
}

/** Reads the machine's configuration directory. Throws `no-machine-files` or `bad-config`. */
export async function readMachineConfig(directory: string): Promise<MachineConfig> {
  const components = MACHINE_COMPONENTS.filter(component => existsSync(join(directory, `${component}.yaml`)));
  if (components.length === 0) throw new UnderstudyError('no-machine-files', { path: directory });
  const etcdNode = components.includes('etcd') ? await readEtcdNode(join(directory, 'etcd.yaml')) : null;
  const service = components.find(component => component !== 'etcd');
  const etcdEndpoints = service
    ? (await readYaml<MemberOrProxyYaml>(join(directory, `${service}.yaml`))).etcd.endpoints
    : await deriveClientUrls(etcdNode!);
  const readText = (name: string): Promise<string> => readReferencedFile(join(directory, name));
  const dataDirectories = new Map<MachineComponent, string>();
  for (const component of components) {
    const path =
      component === 'etcd'
        ? etcdNode!.dataDirectory
        : (await readYaml<MemberOrProxyYaml>(join(directory, `${component}.yaml`))).data;
    if (path !== undefined) dataDirectories.set(component, resolve(directory, path));
  }
  const user = [ETCD_ROOT_USER, ETCD_PROXY_USER].find(name => existsSync(join(directory, `etcd-${name}.password`)));
  return {
    directory,
    dataDirectories,
    components,
    etcdNode,
    etcdEndpoints,
    credentials: {
      login: user === undefined ? null : { user, password: (await readText(`etcd-${user}.password`)).trim() },
      tls: { ca: await readText('ca.crt'), cert: await readText('machine.crt'), key: await readText('machine.key') },
    },
  };
}

async function readEtcdNode(file: string): Promise<EtcdNodeConfig> {
  const content = await readYaml<EtcdYaml>(file);
  const dataDirectory = content['data-dir'];
  return {
    file,
    name: content.name,
    dataDirectory,
    hasData: existsSync(join(dataDirectory, 'member')),
    peerUrl: content['initial-advertise-peer-urls'],
    clientUrl: content['advertise-client-urls'],
  };
}

/**
 * Derives the client URLs of all etcd nodes. This is needed on a machine that runs only etcd, because etcd's
 * configuration file lists only the nodes' peer URLs. Every node is assumed to use the same client port as the local
 * node.
 */
async function deriveClientUrls({ file, clientUrl }: EtcdNodeConfig): Promise<readonly string[]> {
  const { port } = new URL(clientUrl);
  const { 'initial-cluster': nodes } = await readYaml<EtcdYaml>(file);
  return nodes
    .split(',')
    .map(entry => new URL(entry.slice(entry.indexOf('=') + 1)))
    .map(url => `${url.protocol}//${url.hostname}:${port}`);
}

async function readYaml<Content>(file: string): Promise<Content> {
  const document = parseDocument(await readReferencedFile(file));
  const [error] = document.errors;
  if (error) throw new UnderstudyError('bad-config', { path: file, why: error.message });
  return document.toJS() as Content;
}
