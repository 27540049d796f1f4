// Creates the Secrets of a Helm release, and renews its certificates. A Job does this instead of the chart's templates,
// because `helm template` would generate new values each time, and `helm uninstall` would delete them.

import { X509Certificate } from 'node:crypto';
import { UnderstudyError } from '@understudy/core/cluster';
import { deriveEtcdProxyPassword } from '@understudy/store/etcd';
import { deriveStatusToken } from '../api/security.ts';
import {
  type CertificateWithKey,
  createCertificateAuthority,
  getSubjectAltNames,
  issueEtcdPeerCertificate,
  issueMachineCertificate,
} from '../certificates/authority.ts';
import { extractProxySecrets, generatePassword } from '../cluster-dir/secrets.ts';
import { callKubernetes } from './api.ts';
import { ensureRoleSecrets, type Login, type RolesRequest, type SecretData, toLoginData } from './role-secrets.ts';

const RENEW_BEFORE_MS = 180 * 86_400_000;

/** What the chart asks for. */
export interface SecretsRequest {
  /** The prefix of the Secrets' names. */
  readonly release: string;
  /** The host names for each certificate that is to be generated, by the name of its Secret. */
  readonly certificates: Readonly<Record<string, readonly [string, ...string[]]>>;
  /** The Secret with the certificate that clients see. It may be the user's own. */
  readonly serverSecret: string;
  /** The names of the chart's etcd nodes. Absent if the user has an etcd. */
  readonly etcdHosts?: readonly string[];
  readonly application: Login;
  readonly roles?: RolesRequest | undefined;
}

type SecretsByName = Readonly<Record<string, SecretData | undefined>>;

/**
 * Creates what is missing, and never replaces a password or the authority. Throws `bad-config` or `kubernetes-failed`.
 */
export async function ensureSecrets(request: SecretsRequest, log: (message: string) => void): Promise<void> {
  const { release, certificates, serverSecret, etcdHosts, application, roles } = request;
  const existing: Record<string, SecretData | undefined> = {};
  for (const name of [
    `${release}-ca`,
    `${release}-passwords`,
    `${release}-app`,
    `${release}-etcd`,
    ...Object.keys(certificates),
  ])
    existing[name] = (await readSecret(name))?.data;
  const refuse = (why: string | null): void => {
    if (why !== null) throw new UnderstudyError('bad-config', { path: `of the release ${release}`, why });
  };
  refuse(findAuthorityConflict(request, existing));
  for (const [name, hosts] of Object.entries(certificates)) {
    const ca = await updateSecret(`${release}-ca`, log, async current =>
      current['tls.key'] ? {} : toTlsData(await createCertificateAuthority(release, Date.now())),
    );
    const authority = { cert: ca['tls.crt']!, key: ca['tls.key']! };
    await updateSecret(name, log, current => renewIfDue(current, authority, hosts, Date.now()));
  }
  // The logins are checked after the renewal, so that an unnoticed conflict does not let the certificates expire.
  refuse(findLoginConflict(request, existing));
  await updateSecret(`${release}-passwords`, log, async current => {
    const keys = ['superuser', 'replication', 'router', 'token'];
    const text = current['member.json'] ?? JSON.stringify(Object.fromEntries(keys.map(k => [k, generatePassword()])));
    return {
      'member.json': text,
      'proxy.json': extractProxySecrets(text),
      'status-token': deriveStatusToken(JSON.parse(text).token),
    };
  });
  if (etcdHosts)
    await updateSecret(`${release}-etcd`, log, async current =>
      current['etcd-root.password'] ? {} : await createEtcdSecrets(etcdHosts, Date.now()),
    );
  const server = await readSecret(serverSecret);
  if (server === null) throw new UnderstudyError('kubernetes-failed', { why: `there is no Secret ${serverSecret}` });
  const ca = server.data['ca.crt'] ?? '';
  // The members' pods wait for the application's Secret, so a new cluster finds those of its roles when it starts.
  const conflict =
    roles &&
    (await ensureRoleSecrets(roles, application, ca, {
      read: async name => (await readSecret(name))?.data,
      update: (name, update) => updateSecret(name, log, update),
      async delete(name) {
        await callKubernetes('DELETE', `secrets/${name}`);
        log(`The Secret ${name} was deleted.`);
      },
    }));
  await updateSecret(`${release}-app`, log, async current => toLoginData(application, ca, current));
  refuse(conflict ?? null);
}

/** Returns why a missing authority must not be created, or null. Running pods and clients would not trust it. */
export function findAuthorityConflict(
  { release, certificates }: SecretsRequest,
  existing: SecretsByName,
): string | null {
  if (existing[`${release}-ca`]?.['tls.key'] || !Object.keys(certificates).some(name => existing[name])) return null;
  return `the Secret ${release}-ca is missing, but its certificates are in use. Restore it, or delete them too and restart all pods`;
}

/** Returns why the logins that would be written are unknown to the existing cluster, or null. */
export function findLoginConflict(
  { release, application, etcdHosts }: SecretsRequest,
  existing: SecretsByName,
): string | null {
  const { url, username, database } = existing[`${release}-app`] ?? {};
  if (url === undefined) return null;
  if (!existing[`${release}-passwords`])
    return `the Secret ${release}-passwords is missing. Restore its key member.json from /etc/understudy/secrets.json of a member`;
  if (etcdHosts && !existing[`${release}-etcd`])
    return `the Secret ${release}-etcd is missing. Restore its keys from the files /etc/understudy/etcd-* of an etcd pod`;
  return username === application.username && database === application.database
    ? null
    : `\`application\` applies only to a new cluster, and the Secret ${release}-app names the role ${username} and the database ${database}. Set the values back, or create the new ones with SQL and enter them in that Secret`;
}

/** Returns the data of a Secret with a certificate that is valid for `hosts` and does not expire soon. */
export async function renewIfDue(
  current: SecretData,
  authority: CertificateWithKey,
  [host, ...otherHosts]: readonly [string, ...string[]],
  nowMs: number,
): Promise<SecretData> {
  const cert = current['tls.crt'];
  const isUsable =
    cert &&
    current['ca.crt'] === authority.cert &&
    Date.parse(new X509Certificate(cert).validTo) - nowMs > RENEW_BEFORE_MS &&
    [host, ...otherHosts].every(name => getSubjectAltNames(cert).has(name));
  if (isUsable) return current;
  return { ...toTlsData(await issueMachineCertificate(authority, host, nowMs, otherHosts)), 'ca.crt': authority.cert };
}

/** Returns the passwords of etcd's users, and the nodes' peer certificate, whose authority is used only once. */
async function createEtcdSecrets(hosts: readonly string[], nowMs: number): Promise<SecretData> {
  const authority = await createCertificateAuthority('etcd peers', nowMs);
  const { cert, key } = await issueEtcdPeerCertificate(authority, hosts, nowMs);
  const password = generatePassword();
  return {
    'etcd-root.password': password,
    'etcd-proxy.password': deriveEtcdProxyPassword(password),
    'etcd-peer-ca.crt': authority.cert,
    'etcd-peer.crt': cert,
    'etcd-peer.key': key,
  };
}

const toTlsData = ({ cert, key }: CertificateWithKey): SecretData => ({ 'tls.crt': cert, 'tls.key': key });

/** Resolves to the key `password` of a Secret, or to null. Throws `kubernetes-failed`. */
export async function readPasswordSecret(name: string): Promise<string | null> {
  return (await readSecret(name))?.data['password'] ?? null;
}

async function readSecret(name: string): Promise<{ resourceVersion: string; data: SecretData } | null> {
  const secret = await callKubernetes<{ metadata: { resourceVersion: string }; data?: SecretData }>(
    'GET',
    `secrets/${name}`,
  );
  if (secret === null) return null;
  const entries = Object.entries(secret.data ?? {}).map(([key, text]) => [key, Buffer.from(text, 'base64').toString()]);
  return { resourceVersion: secret.metadata.resourceVersion, data: Object.fromEntries(entries) };
}

/** Sets the keys that `update` returns, and returns all keys. Fails if the Secret changes meanwhile. */
async function updateSecret(
  name: string,
  log: (message: string) => void,
  update: (current: SecretData) => Promise<SecretData>,
): Promise<SecretData> {
  const { resourceVersion, data = {} as SecretData } = (await readSecret(name)) ?? {};
  const stringData = await update(data);
  if (Object.entries(stringData).every(([key, value]) => data[key] === value)) return data;
  // The Secret gets none of the release's labels, by which Argo CD would prune it.
  if (resourceVersion === undefined) await callKubernetes('POST', 'secrets', { metadata: { name }, stringData });
  else await callKubernetes('PATCH', `secrets/${name}`, { metadata: { resourceVersion }, stringData });
  log(`The Secret ${name} was written.`);
  return { ...data, ...stringData };
}
