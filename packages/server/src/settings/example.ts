// Generates the commented configuration files that `understudy config example` prints.

import { getSettingScope, isServiceSetting, PROFILE_LEASES_MS } from '@understudy/core/cluster';
import { describeSettings, type SettingDescription } from '@understudy/core/schemas';

type ConfigKind = 'up' | 'member' | 'proxy';

/** The settings that the examples for services show above the others, or that they cannot use. */
const NOT_LISTED =
  /^(cluster|data|host|replicas|user|password|database|init|standby\.secrets|name|secrets|(etcd|machineTls)\..*|httpTls|initialMembers|statefulSets)$/;

const API_TLS_EXAMPLE = `# The API as HTTPS, with the certificate of machineTls; off: plain HTTP too, but not for the token.
httpTls: machine
`;

const formatSharedServiceExample = (
  kind: 'member' | 'proxy',
): string => `# A ${kind} of a cluster on several machines. Paths count from this file's directory.
# Name of the cluster, the same in all files.
cluster: main
# Name of this ${kind}: a lower-case letter, then letters and digits.
name: ${kind === 'member' ? 'n1' : 'p1'}
# Directory for its data and its log.
data: /var/lib/understudy/${kind === 'member' ? 'n1' : 'p1'}
# Address on which it listens and under which the others reach it.
host: 10.0.0.1
# ${kind === 'member' ? "Passwords of the cluster's own roles and the token for operations" : "Password of the router's role"}; made by \`understudy init\`.
secrets: ${kind === 'member' ? '' : 'proxy-'}secrets.json
# Certificates between the machines. Without them nothing is encrypted.
machineTls:
  ca: ca.crt
  cert: machine.crt
  key: machine.key
${API_TLS_EXAMPLE}etcd:
  # Every node; the one that failed last is asked last.
  endpoints: ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"]
  ca: ca.crt
  cert: machine.crt
  key: machine.key
  # etcd's own authentication, if it is on.
  # user: ${kind === 'member' ? 'root' : 'proxy'}
  # passwordFile: etcd-${kind === 'member' ? 'root' : 'proxy'}.password
${kind === 'member' ? '  # Turns it on, with a restricted user for the proxies. Only for an etcd that serves nothing else.\n  # manageRoles: true\n' : ''}`;

const MEMBER_EXAMPLE = `# A new cluster is created when so many members have started, and none has data. Without it, no empty cluster is created.
initialMembers: 3
`;

const PROXY_EXAMPLE = `# Health checks and metrics are on port 8018, or the next free one, unless httpPort is set.
`;

/**
 * Returns an example file with the required settings first, then every other setting with its default, commented out.
 */
export function formatExampleConfig(kind: ConfigKind): string {
  const leaseMs = PROFILE_LEASES_MS[kind === 'up' ? 'fast' : 'tolerant'];
  const all = describeSettings().map(each => (each.key === 'failover.leaseMs' ? { ...each, default: leaseMs } : each));
  if (kind === 'up')
    return `# Settings of \`understudy up\`, with their defaults.\n${formatAsComments(all.filter(({ key }) => !isServiceSetting(key)))}`;
  const isListed = ({ key }: SettingDescription): boolean => {
    const { users } = getSettingScope(key);
    if (NOT_LISTED.test(key)) return false;
    return kind === 'member' ? users !== 'routers' : users !== 'members' && key !== 'httpPort';
  };
  return `${formatSharedServiceExample(kind)}${kind === 'member' ? MEMBER_EXAMPLE : PROXY_EXAMPLE}${formatAsComments(all.filter(isListed))}`;
}

function formatAsComments(settings: readonly SettingDescription[]): string {
  const lines: string[] = [];
  let group: string | null = null;
  for (const { key, description, default: value, values } of settings) {
    const [topLevelKey, nestedKey] = key.split('.') as [string, string | undefined];
    if (nestedKey !== undefined && group !== topLevelKey) lines.push(`# ${topLevelKey}:`);
    group = nestedKey === undefined ? null : topLevelKey;
    const indent = nestedKey === undefined ? '' : '  ';
    lines.push(
      `# ${indent}# ${description}${values === '' ? '' : ` (${values})`}`,
      `# ${indent}${nestedKey ?? topLevelKey}: ${JSON.stringify(value)}`,
    );
  }
  return `${lines.join('\n')}\n`;
}
