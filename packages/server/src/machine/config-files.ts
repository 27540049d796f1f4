// Generates the etcd, member and proxy configuration files for each machine of a multi-machine cluster.

import { isIP } from 'node:net';
import type { Settings } from '@understudy/core/cluster';
import { ETCD_PROXY_USER, ETCD_ROOT_USER } from '@understudy/store/etcd';
import { stringify } from 'yaml';
import { formatHostPort } from '../cluster-dir/ports.ts';

/** The files that only one of a machine's services may read. */
export const SECRET_FILE_READERS = {
  'secrets.json': 'member',
  'etcd-root.password': 'member',
  'source.password': 'member',
  'source-ca.crt': 'member',
  'source.crt': 'member',
  'source.key': 'member',
  'proxy-secrets.json': 'proxy',
  'etcd-proxy.password': 'proxy',
  'etcd-peer-ca.crt': 'etcd',
  'etcd-peer.crt': 'etcd',
  'etcd-peer.key': 'etcd',
} as const;

/** The contents of secret files, by name. */
export type SecretFiles = Partial<Record<keyof typeof SECRET_FILE_READERS, string>>;

/** The address of each etcd node, member and proxy. One machine may run several of them. */
export interface ClusterLayout {
  readonly cluster: string;
  readonly etcd: readonly string[];
  readonly members: readonly string[];
  readonly proxies: readonly string[];
  /** The directory for data on each machine. */
  readonly dataDirectory: string;
  readonly provider: Settings['provider'];
  readonly postgresMajor?: number | undefined;
  /** The archive or the running server from which the new cluster gets its data. Absent if the cluster starts empty. */
  readonly restore?:
    | { readonly from: string; readonly at: string; readonly backup?: string; readonly plain?: true }
    | {
        readonly from: string;
        readonly passwordFile: string;
        readonly follow: boolean;
        readonly adminHosts?: readonly string[];
        readonly accessRules?: string;
        readonly trustOwners?: true;
      };
}

/**
 * Returns the contents of the configuration files for the machine at `address`, keyed by file name. The files refer to
 * the certificates, the CA and the secrets by relative path, so all must be in the same directory.
 */
export function generateConfigFiles(layout: ClusterLayout, address: string): ReadonlyMap<string, string> {
  const files = new Map<string, string>();
  const etcdIndex = layout.etcd.indexOf(address);
  const memberIndex = layout.members.indexOf(address);
  const proxyIndex = layout.proxies.indexOf(address);
  if (etcdIndex !== -1) files.set('etcd.yaml', generateEtcdConfig(layout, address, `e${etcdIndex + 1}`));
  if (memberIndex !== -1) files.set('member.yaml', generateMemberConfig(layout, address, `n${memberIndex + 1}`));
  if (proxyIndex !== -1) files.set('proxy.yaml', generateProxyConfig(layout, address, `p${proxyIndex + 1}`));
  return files;
}

/** Returns the distinct addresses of the layout. */
export function listMachineAddresses({ etcd, members, proxies }: ClusterLayout): readonly string[] {
  return [...new Set([...etcd, ...members, ...proxies])];
}

function generateEtcdConfig(layout: ClusterLayout, address: string, name: string): string {
  // etcd can only listen on IP addresses. A host name may resolve to loopback on the machine itself, so for a host name
  // etcd listens on all interfaces.
  const listenHost = isIP(address) === 0 ? '0.0.0.0' : address;
  const tlsConfig = (certificate: string, authority: string): object => ({
    'cert-file': `${certificate}.crt`,
    'key-file': `${certificate}.key`,
    'trusted-ca-file': `${authority}.crt`,
    'client-cert-auth': true,
  });
  return toYamlWithHeader(`etcd node ${name}; run it in this directory: etcd --config-file etcd.yaml`, {
    name,
    'data-dir': `${layout.dataDirectory}/${name}`,
    'listen-client-urls': `https://${formatHostPort(listenHost, 2379)}`,
    'advertise-client-urls': `https://${formatHostPort(address, 2379)}`,
    'listen-peer-urls': `https://${formatHostPort(listenHost, 2380)}`,
    'initial-advertise-peer-urls': `https://${formatHostPort(address, 2380)}`,
    'initial-cluster': layout.etcd
      .map((etcdAddress, i) => `e${i + 1}=https://${formatHostPort(etcdAddress, 2380)}`)
      .join(','),
    'initial-cluster-state': 'new',
    'initial-cluster-token': `understudy-${layout.cluster}`,
    // etcd's timeouts are short for the following reason. If a failed machine ran both the PostgreSQL primary and
    // etcd's leader, the failover must wait until etcd has elected a new leader. A spurious etcd election is harmless,
    // because a primary is not demoted when etcd is unavailable. Machines with 10 ms or more of latency between them
    // need higher values.
    'heartbeat-interval': 100,
    'election-timeout': 500,
    'pre-vote': true,
    'auto-compaction-mode': 'periodic',
    'auto-compaction-retention': '10m',
    // Must be set explicitly: in etcd 3.4 the gRPC gateway is on by default with command-line flags, but off by default
    // with a configuration file.
    'enable-grpc-gateway': true,
    logger: 'zap',
    'log-level': 'warn',
    // The passwords are long and random, so a slow hash would only delay a login during a failover.
    'bcrypt-cost': 4,
    'client-transport-security': tlsConfig('machine', 'ca'),
    'peer-transport-security': tlsConfig('etcd-peer', 'etcd-peer-ca'),
  });
}

function generateMemberConfig(layout: ClusterLayout, address: string, name: string): string {
  return toYamlWithHeader(`member ${name}; run it with: understudy member --config member.yaml`, {
    ...commonSettings(layout, address, name, {
      user: ETCD_ROOT_USER,
      passwordFile: 'etcd-root.password',
      manageRoles: true,
    }),
    secrets: 'secrets.json',
    memberPort: 5433,
    httpHost: address,
    httpPort: 8008,
    httpTls: 'machine',
    provider: layout.provider,
    ...(layout.postgresMajor && { postgresMajor: layout.postgresMajor }),
    initialMembers: layout.members.length,
    ...(layout.proxies.length > 0 && { expectsProxy: true }),
    ...(layout.restore && { restore: { ...layout.restore, by: 'n1' } }),
  });
}

function generateProxyConfig(layout: ClusterLayout, address: string, name: string): string {
  return toYamlWithHeader(`proxy ${name}; run it with: understudy proxy --config proxy.yaml`, {
    ...commonSettings(layout, address, name, { user: ETCD_PROXY_USER, passwordFile: 'etcd-proxy.password' }),
    secrets: 'proxy-secrets.json',
    port: 5432,
    httpHost: address,
    httpTls: 'machine',
  });
}

function commonSettings(
  layout: ClusterLayout,
  address: string,
  name: string,
  etcdLogin: object,
): Record<string, unknown> {
  return {
    cluster: layout.cluster,
    name,
    data: `${layout.dataDirectory}/${name}`,
    host: address,
    machineTls: { ca: 'ca.crt', cert: 'machine.crt', key: 'machine.key' },
    etcd: {
      endpoints: layout.etcd.map(etcdAddress => `https://${formatHostPort(etcdAddress, 2379)}`),
      ca: 'ca.crt',
      cert: 'machine.crt',
      key: 'machine.key',
      ...etcdLogin,
    },
  };
}

function toYamlWithHeader(comment: string, content: object): string {
  return `# ${comment}\n${stringify(content)}`;
}
