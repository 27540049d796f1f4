// Inspects a server that is to be copied, and the installation that is to run its data.

import type { PostgresSettings } from '@understudy/core/cluster';
import { listInstallationNeeds, type ServerComparisonInputs } from '@understudy/core/import';
import type { Endpoint } from '../client/connection.ts';
import type { ServerSpec } from '../config/spec.ts';
import { probeInstallation, supportsLz4 } from './installation-support.ts';
import { inspectServerContents } from './server-contents.ts';

/** The inputs of `compareServerWithInstallation` that are the same for every method. */
export type ServerInspection = Omit<ServerComparisonInputs, 'method'>;

export interface ServerInspectionOptions extends Pick<ServerSpec, 'provider' | 'account'> {
  readonly operatorSettings: PostgresSettings;
  /** False if the server's files will not be used, so that their compression does not matter. */
  readonly usesFiles: boolean;
  readonly signal?: AbortSignal | undefined;
}

/** Changes nothing on the server. Throws connection errors and `initdb-failed`. */
export async function inspectServerAndInstallation(
  endpoint: Endpoint,
  options: ServerInspectionOptions,
): Promise<ServerInspection> {
  const { operatorSettings, usesFiles, signal } = options;
  const searchesForLz4 = usesFiles && !(await supportsLz4(options));
  const source = await inspectServerContents(endpoint, { searchesForLz4, signal });
  const installation = await probeInstallation(options, listInstallationNeeds(source, operatorSettings));
  return { source, operatorSettings, installation };
}
