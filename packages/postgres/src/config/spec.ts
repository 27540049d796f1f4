// Defines `ServerSpec`, the parameter of every function that creates, starts or configures a server.

import type { OsAccount } from '@understudy/os';
import type { Credentials } from '../client/credentials.ts';
import type { MemberPaths } from '../formats/layout.ts';
import type { PostgresProvider } from '../install/provider.ts';
import type { ServerSettings } from './settings.ts';

/** The static description of one member's server: binaries, account, paths, settings and credentials. */
export interface ServerSpec {
  readonly provider: PostgresProvider;
  /** Null runs PostgreSQL as the current user. */
  readonly account: OsAccount | null;
  readonly paths: MemberPaths;
  readonly settings: ServerSettings;
  readonly credentials: Credentials;
}
