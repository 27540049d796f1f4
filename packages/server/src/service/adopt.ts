// Adopts a running PostgreSQL server as a member of a multi-machine cluster: inspects it, checks for problems, and applies the changes. Single-machine adoption shares the helpers in this file.

import { realpath } from 'node:fs/promises';
import { userInfo } from 'node:os';
import {
  type AdoptionWish,
  adoptedState,
  type FoundServer,
  type Finding,
  judgeAdoption,
  type LeaderAnswer,
} from '@understudy/core/adoption';
import { type ClusterState, UnderstudyError } from '@understudy/core/cluster';
import { prepareServer } from '../agent/server-spec.ts';
import { PromiseFile } from '../agent/promise-file.ts';
import { canReach } from '../postgres/account.ts';
import { type Account, PostgresError, type Provider, readAdoption } from '../postgres/index.ts';
import { askLeader } from '../postgres/adoption/leader.ts';
import { lookAtServer } from '../postgres/adoption/look.ts';
import { type AdoptionRecord, writeAdoption } from '../postgres/adoption/record.ts';
import { recordOf } from '../postgres/adoption/take-over.ts';
import { type Connection, type Endpoint, withConnection } from '../postgres/connection.ts';
import { refusalOfBuild } from '../postgres/settings-check.ts';
import { findPostmaster } from '../postgres/postmaster.ts';
import { readPostmasterFile } from '../postgres/postmaster-file.ts';
import { EtcdError } from '../store/etcd/gateway.ts';
import { EtcdStore } from '../store/etcd/store.ts';
import { makeFolder, writeMarker } from '../supervisor/directory.ts';
import { EventLog } from '../supervisor/event-log.ts';
import { lockDirectory } from '../supervisor/lock.ts';
import { durabilityOf } from '../supervisor/members.ts';
import { type ClusterPaths, clusterPaths, memberDirectory } from '../supervisor/paths.ts';
import { requireSettings } from '../supervisor/prepare-cluster.ts';
import { findPrograms } from '../supervisor/programs.ts';
import { readSecrets, type Secrets } from '../supervisor/secrets.ts';
import { type AdoptionSite, adoptPrimary, adoptReplica, disableDebianStart } from './adoption-steps.ts';
import { agentOptions, type MemberConfig } from './agent-options.ts';
import { markerOf } from './marker.ts';
import { specOf } from './membership.ts';
import type { ServiceSettings } from './settings.ts';

/** Timeout of a whole adoption, including the waits for replication. */
export const ADOPTION_MS = 300_000;

export interface AdoptRequest {
  /** The data directory of the running server. Null resumes an interrupted adoption with its recorded directory. */
  readonly dataDirectory: string | null;
  /** A superuser of the server. Null uses the name of PostgreSQL's operating system account. */
  readonly role: string | null;
  /** With a password, connects over TCP to the member's address. Null uses the Unix socket with `peer` authentication. */
  readonly password: string | null;
  readonly mode: 'adopt' | 'look';
  readonly say: (message: string) => void;
}

export interface AdoptionReport {
  readonly member: string;
  readonly role: 'primary' | 'replica';
  readonly findings: readonly Finding[];
  readonly steps: readonly string[];
  readonly outcome: 'adopted' | 'possible' | 'refused';
}

/** Inspects a running external server and, unless this is a dry run or a check refuses, makes it this machine's member. The server is not restarted and no data is copied. Calling it again resumes an interrupted adoption. Throws UnderstudyError. */
export async function adopt(config: ServiceSettings, request: AdoptRequest): Promise<AdoptionReport> {
  const paths = clusterPaths(config.settings.data);
  const secrets = readSecrets(config.secrets);
  const programs = await findPrograms(config.settings);
  await requireSettings(programs, config.settings, config.file);
  const directory = memberDirectory(paths, config.name);
  const known = await readAdoption(directory);
  const dataDirectory = await directoryOf(request, known);
  const endpoint = await endpointOf(dataDirectory, programs.account, config, request);
  try {
    return await withConnection(endpoint, { deadlineMs: ADOPTION_MS, applicationName: 'understudy_adopt' }, connection =>
      withStore(config, state =>
        new Adoption(config, request, { paths, secrets, ...programs, known, dataDirectory, connection }).run(state),
      ),
    );
  } catch (error) {
    throw refusalOf(error, endpoint);
  }
}

interface Parts {
  readonly paths: ClusterPaths;
  readonly secrets: Secrets;
  readonly provider: Provider;
  readonly account: Account | null;
  readonly known: AdoptionRecord | null;
  readonly dataDirectory: string;
  readonly connection: Connection;
}

class Adoption {
  readonly #config: ServiceSettings;
  readonly #request: AdoptRequest;
  readonly #parts: Parts;

  constructor(config: ServiceSettings, request: AdoptRequest, parts: Parts) {
    this.#config = config;
    this.#request = request;
    this.#parts = parts;
  }

  async run(state: ClusterState | null): Promise<AdoptionReport> {
    const { name, settings } = this.#config;
    const { connection, dataDirectory, known } = this.#parts;
    const { superuser, superuserRole, replication, router } = this.#parts.secrets;
    const credentials = { superuser, superuserRole, replication, router };
    const found = await lookAtServer(connection, { dataDirectory, credentials, host: settings.host, port: settings.memberPort });
    const leader = found.standing.kind === 'replica' ? await this.#askLeader(state) : null;
    const findings = judgeAdoption({ found, wish: await wishOf(this.#config, this.#parts, found), state, leader });
    const report = { member: name, role: found.standing.kind, findings, steps: stepsOf(this.#config, found) };
    const refused = findings.some(({ level }) => level === 'stop');
    if (refused || this.#request.mode === 'look') return { ...report, outcome: refused ? 'refused' : 'possible' };
    await this.#perform(found, known ?? (await recordOf(found)), state);
    return { ...report, outcome: 'adopted' };
  }

  async #perform(found: FoundServer, record: AdoptionRecord, state: ClusterState | null): Promise<void> {
    const { paths, secrets, provider, account, connection } = this.#parts;
    const config = this.#config;
    for (const folder of [paths.root, paths.run, paths.log, paths.members]) makeFolder(folder);
    const lock = lockDirectory(paths.lock);
    try {
      writeMarker(paths, markerOf(config.settings, provider));
      const options = agentOptions(config, { paths, secrets, provider, listenHost: config.settings.host });
      const spec = await prepareServer(options, provider, account, record);
      await writeAdoption(account, options.directory, record);
      const site: AdoptionSite = { config, spec, record, found, connection, say: this.#request.say };
      if (found.standing.kind === 'replica') await adoptReplica(site, state!);
      // If the cluster already exists, do not reset the settings that the primary's agent has made since: commit acknowledgements depend on them.
      else if (!hasBegun(state)) {
        await adoptPrimary(site);
        await this.#begin(state, found.systemId, found.standing.timeline);
      }
      await disableDebianStart(record);
    } finally {
      lock.release();
    }
  }

  /** Writes the cluster's initial state into etcd. */
  async #begin(seen: ClusterState | null, systemId: string, timeline: number): Promise<void> {
    const { paths } = this.#parts;
    const { settings, etcd, name } = this.#config;
    const primary = {
      name: settings.cluster,
      spec: specOf(this.#config),
      durability: durabilityOf(settings),
      systemId,
      timeline,
      promisedTerm: this.#promisedTerm,
      atMs: Date.now(),
    };
    const next = adoptedState(seen, primary);
    const store = await EtcdStore.open(etcd, () => next);
    try {
      if (!(await isPut(store, seen, next)))
        throw new UnderstudyError('adoption-failed', { why: 'somebody else has changed the cluster in the store meanwhile' });
    } finally {
      await store.close();
    }
    const before = { ...next, rule: null, proposal: null, members: {} };
    new EventLog(paths.events).appendChange(before, next, `The running primary was adopted as ${name}, on timeline ${timeline}.`);
  }

  get #promisedTerm(): number {
    return new PromiseFile(memberDirectory(this.#parts.paths, this.#config.name)).term;
  }

  async #askLeader(state: ClusterState | null): Promise<LeaderAnswer | null> {
    const primary = state?.rule ? state.members[state.rule.primary] : undefined;
    if (!primary || primary.id === this.#config.name) return null;
    const { host, port } = primary;
    return await askLeader({ host, port, password: this.#parts.secrets.replication, tls: this.#config.machineTls });
  }
}

/** Describes how Understudy would run the server, for comparison with how it runs now. */
export async function wishOf(
  { name, settings, machineTls, applyDelayMs }: MemberConfig,
  {
    provider,
    account,
    secrets,
    paths,
  }: Pick<Parts, 'provider' | 'account' | 'paths'> & { readonly secrets: Pick<Secrets, 'superuserRole'> },
  found: FoundServer,
): Promise<AdoptionWish> {
  const directory = memberDirectory(paths, name);
  return {
    member: name,
    host: settings.host,
    port: settings.memberPort,
    superuserRole: secrets.superuserRole,
    account: account ?? { uid: process.getuid?.() ?? 0, name: 'that runs this' },
    programs: {
      major: provider.version.major,
      version: provider.version.text,
      directory: provider.binDirectory,
      refusal: await refusalOfBuild(provider, account, found.settings),
    },
    directory,
    // The member's directory will be owned by the account, so only the directories above it need checking.
    canEnterDirectory: await canReach(account, paths.members, 'enter'),
    hasTls: machineTls !== null,
    isDelayed: applyDelayMs > 0,
    promisedTerm: new PromiseFile(directory).term,
  };
}

/** True if the store has an unreleased cluster with a primary. The adoption checks have already verified that the primary is this member. */
function hasBegun(state: ClusterState | null): boolean {
  return state !== null && state.rule !== null && state.released === undefined;
}

/** Writes `next` only if the store still holds `expected`. Returns true if the store holds `next` afterwards. */
async function isPut(store: EtcdStore, seen: ClusterState | null, next: ClusterState): Promise<boolean> {
  const { revision, state } = await store.read();
  if (JSON.stringify(state) === JSON.stringify(next)) return true;
  return JSON.stringify(state) === JSON.stringify(seen) && (await store.change(revision, next)).kind === 'done';
}

/** Returns the real path of the running server's data directory. Throws `bad-usage` or `adoption-refused`. */
export async function directoryOf({ dataDirectory }: AdoptRequest, known: AdoptionRecord | null): Promise<string> {
  const named = dataDirectory ?? known?.dataDirectory;
  if (named === undefined)
    throw new UnderstudyError('bad-usage', {
      why: '--pgdata is missing (SHOW data_directory tells you the path)',
      help: 'understudy adopt --help',
    });
  const real = await realpath(named).catch(() => named);
  if (known && known.dataDirectory !== real)
    throw new UnderstudyError('adoption-refused', { why: `this member has adopted ${known.dataDirectory} already` });
  if (!(await findPostmaster(real))) throw new UnderstudyError('adoption-refused', { why: `no PostgreSQL runs in ${real}` });
  return real;
}

/** Returns the endpoint for logging in to the server before it has Understudy's roles. Throws `adoption-refused`. */
export async function endpointOf(
  dataDirectory: string,
  account: Account | null,
  { settings }: MemberConfig,
  { role, password }: AdoptRequest,
): Promise<Endpoint> {
  const user = role ?? account?.name ?? userInfo().username;
  if (password !== null) return { host: settings.host, port: settings.memberPort, user, password };
  const file = await readPostmasterFile(dataDirectory);
  if (!file?.port || file.socketDirectory === null)
    throw new UnderstudyError('adoption-refused', {
      why: `${dataDirectory}/postmaster.pid names no Unix socket: give a password in PGPASSWORD`,
    });
  return { host: file.socketDirectory, port: file.port, user, password: '', as: account };
}

/** Calls `use` with the store's current state, or with null if the store is empty. */
async function withStore<T>({ etcd }: ServiceSettings, use: (state: ClusterState | null) => Promise<T>): Promise<T> {
  const store = await EtcdStore.open(etcd, null);
  try {
    return await use(store === null ? null : (await store.read()).state);
  } finally {
    await store?.close();
  }
}

/** Describes the steps of the adoption, in order, for the user. */
function stepsOf({ name, settings }: ServiceSettings, { standing, settings: { hba_file, config_file } }: FoundServer): readonly string[] {
  const files = [
    `Lines at the end of ${config_file} include the settings of ${name}; the file itself stays as it is.`,
    `Lines at the top of ${hba_file} admit Understudy's own roles; existing rules are kept.`,
    'A reload applies them. Settings that need a restart wait for `understudy restart`.',
  ];
  if (standing.kind === 'primary')
    return [
      'The Understudy roles are created, or their passwords are set.',
      ...files,
      `The cluster ${settings.cluster} is created in the store with ${name} as its primary, on timeline ${standing.timeline}. Commits wait for no replica yet.`,
    ];
  return [
    `A slot for ${name} is created on the primary.`,
    ...files,
    'It streams from the primary under its new name; the slot that it used before is dropped.',
  ];
}

/** Converts an etcd or PostgreSQL error during adoption into an UnderstudyError. Other errors are returned unchanged. */
export function refusalOf(error: unknown, { host, user }: Endpoint): unknown {
  if (error instanceof EtcdError) return new UnderstudyError('store-unreachable', { why: error.message }, { cause: error });
  if (!(error instanceof PostgresError)) return error;
  if (error.code === 'authentication-failed')
    return new UnderstudyError('adoption-login', { role: user ?? '', host, why: error.message }, { cause: error });
  return new UnderstudyError('adoption-failed', { why: error.message }, { cause: error });
}
