// Starts real PostgreSQL servers in a temporary directory, and offers helpers to query them and to wait for a
// condition.

import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { chmod, mkdtemp, rename, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { choosePostgresOsAccount, type OsAccount } from '@understudy/os';
import type { Credentials } from '@understudy/postgres/client';
import { DEFAULT_SETTINGS, type ServerSettings, type ServerSpec } from '@understudy/postgres/config';
import { initializeDataDirectory } from '@understudy/postgres/datadir';
import { memberPaths } from '@understudy/postgres/formats';
import {
  inspectSystemInstallation,
  type PostgresProvider,
  prepareEmbeddedInstallation,
} from '@understudy/postgres/install';
import { PostgresServer, type PostmasterExit } from '@understudy/postgres/instance';
import pg from 'pg';
import { freePort } from './free-port.ts';
import { DEBIAN_BIN, has } from './requirements.ts';

/**
 * A temporary directory with the servers of one test file. `close` kills them and removes the directory, whatever state
 * the tests left them in.
 */
export interface Sandbox {
  readonly directory: string;
  readonly account: OsAccount | null;
  readonly provider: PostgresProvider;
  /** Creates a member with its own directory path and a free port. Its data directory is not initialized yet. */
  member(id: string, maxConnections?: number, change?: Partial<ServerSettings>): Promise<TestMember>;
  close(): Promise<void>;
}

export interface TestMember {
  readonly id: string;
  readonly spec: ServerSpec;
  readonly server: PostgresServer;
  readonly exits: PostmasterExit[];
}

export const CREDENTIALS: Credentials = {
  superuser: "super'secret",
  superuserRole: 'postgres',
  replication: 'stream:secret',
  router: 'router-secret',
};

async function embedded(account: OsAccount | null): Promise<PostgresProvider> {
  const major = Number(process.env['UNDERSTUDY_POSTGRES_MAJOR']) || undefined;
  return await prepareEmbeddedInstallation({ account, major, copyDirectory: '/var/lib/understudy/bin' });
}

/** Returns the embedded provider, and the system's if Debian's PostgreSQL is installed. */
export function availableProviders(): readonly PostgresProvider['kind'][] {
  return has('postgresql-15') ? ['embedded', 'system'] : ['embedded'];
}

/** @param systemBin The directory with the programs of the `system` provider. */
export async function createSandbox(kind: 'embedded' | 'system', systemBin = DEBIAN_BIN): Promise<Sandbox> {
  const account = await choosePostgresOsAccount();
  const provider = kind === 'embedded' ? await embedded(account) : await inspectSystemInstallation(systemBin, account);
  const directory = await mkdtemp(join(tmpdir(), 'understudy-test-'));
  await chmod(directory, 0o711);
  const members: TestMember[] = [];
  return {
    directory,
    account,
    provider,
    member: async (id, maxConnections = 30, change = {}) => {
      // Tests connect as superusers, so reserved superuser connections would give them capacity that other users do not
      // have.
      const smallSettings = {
        max_connections: String(maxConnections),
        shared_buffers: '16MB',
        superuser_reserved_connections: '0',
      };
      const operatorSettings = { ...smallSettings, ...change.operatorSettings };
      const settings = { ...DEFAULT_SETTINGS, port: await freePort(), ...change, operatorSettings };
      const spec: ServerSpec = {
        provider,
        account,
        paths: memberPaths(join(directory, id)),
        settings,
        credentials: CREDENTIALS,
      };
      const exits: PostmasterExit[] = [];
      const member = { id, spec, exits, server: new PostgresServer(spec, exit => exits.push(exit)) };
      members.push(member);
      return member;
    },
    close: async () => {
      for (const { server } of members) await server.fence();
      await rm(directory, { recursive: true, force: true });
    },
  };
}

/**
 * Fills the member's directory with a copy of a freshly initialized cluster. The template is created once for all
 * tests, because initdb takes longer than most of them. All copies share one system identifier and history. Returns
 * false if no suitable template is available.
 */
export async function copyTemplate({ spec }: TestMember): Promise<boolean> {
  const templates = process.env['TEST_TEMPLATES'];
  if (templates === undefined || spec.settings.tlsDirectory !== null) return false;
  const template = join(templates, spec.provider.version.text);
  if (!existsSync(template)) {
    const staging = await mkdtemp(`${template}-`);
    await initializeDataDirectory({ ...spec, paths: memberPaths(staging) });
    // Another test file may have created the template in the meantime.
    await rename(staging, template).catch(() => undefined);
  }
  await promisify(execFile)('cp', ['-a', `${template}/.`, spec.paths.memberDirectory]);
  return true;
}

/** Starts the member as a primary without synchronous standbys, and waits until it accepts queries. */
export async function startPrimary(member: TestMember): Promise<void> {
  if (!(await copyTemplate(member))) await initializeDataDirectory(member.spec);
  await member.server.start({ role: 'primary', synchronousNames: { kind: 'none' } });
  await member.server.waitUntilReady(20_000);
}

export async function connect(
  member: TestMember,
  user = 'postgres',
  password: string = CREDENTIALS.superuser,
  database = 'postgres',
): Promise<pg.Client> {
  const client = new pg.Client({ host: '127.0.0.1', port: member.spec.settings.port, user, password, database });
  client.on('error', () => undefined);
  await client.connect();
  return client;
}

/** Runs one statement on a new superuser connection and returns its rows. */
export async function sql(
  member: TestMember,
  text: string,
  database = 'postgres',
): Promise<readonly Record<string, unknown>[]> {
  const client = await connect(member, 'postgres', CREDENTIALS.superuser, database);
  try {
    return (await client.query(text)).rows;
  } finally {
    await client.end();
  }
}
