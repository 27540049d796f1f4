// Defines `ServerSpec`, the parameter of every function that creates, starts or configures a server.

import type { OsAccount } from '@understudy/os';
import type { Endpoint } from '../client/connection.ts';
import { type Credentials, superuserLoginWithFallbacks } from '../client/credentials.ts';
import type { MemberPaths } from '../formats/layout.ts';
import type { PostgresProvider } from '../install/provider.ts';
import { memberTlsFiles, type ServerSettings } from './settings.ts';

/** The static description of one member's server: binaries, account, paths, settings and credentials. */
export interface ServerSpec {
  readonly provider: PostgresProvider;
  /** Null runs PostgreSQL as the current user. */
  readonly account: OsAccount | null;
  readonly paths: MemberPaths;
  readonly settings: ServerSettings;
  /** The result of `hasForcedCronWorkers`, from before this process rewrote the configuration. */
  readonly hadForcedCronWorkers?: boolean;
  readonly credentials: Credentials;
}

/** Returns the endpoint at which this member logs in to another member as a superuser. */
export function superuserEndpointOfMember(
  { credentials, settings }: ServerSpec,
  { host, port }: Pick<Endpoint, 'host' | 'port'>,
): Endpoint {
  return { host, port, ...superuserLoginWithFallbacks(credentials), tls: memberTlsFiles(settings) };
}
