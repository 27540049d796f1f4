// Lets an agent learn of renewed certificates and upgraded binaries through its supervisor. The agent has only the
// rights of PostgreSQL's account, and these files may be readable only by root. A request names no path.

import { choosePostgresOsAccount } from '@understudy/os';
import { readTlsContents, type TlsContents } from '@understudy/postgres/client';
import {
  embeddedPackageJsonPath,
  inspectSystemInstallation,
  type PostgresProvider,
  prepareEmbeddedInstallation,
} from '@understudy/postgres/install';
import type { IpcLink } from '@understudy/store';
import type { AgentOptions } from './messages.ts';
import { fingerprintFile } from './state/installed-binaries.ts';

export interface MachineFiles {
  /** Only for a member with TLS. */
  readonly readTls: () => Promise<TlsContents>;
  readonly findProvider: () => Promise<PostgresProvider>;
  /** Returns a text that changes whenever the binaries do. */
  readonly fingerprintBinaries: () => Promise<string>;
}

type Request = keyof MachineFiles;
type Response = { readonly request: Request; readonly value?: unknown; readonly error?: string };

/** Reads the files with the rights of this process. */
export function openMachineFiles({ tls, provider, binaryCopyDirectory }: AgentOptions): MachineFiles {
  return {
    readTls: () => readTlsContents(tls!),
    findProvider: async () => {
      const account = await choosePostgresOsAccount();
      return provider.kind === 'embedded'
        ? await prepareEmbeddedInstallation({ account, copyDirectory: binaryCopyDirectory })
        : await inspectSystemInstallation(provider.binDirectory, account);
    },
    fingerprintBinaries: async () =>
      fingerprintFile(provider.kind === 'embedded' ? embeddedPackageJsonPath() : `${provider.binDirectory}/postgres`),
  };
}

/** The supervisor's end. */
export function serveMachineFiles(files: MachineFiles, link: IpcLink): void {
  link.onMessage(message => {
    const request = message as Request;
    files[request]().then(
      value => link.send({ request, value } satisfies Response),
      (error: Error) => link.send({ request, error: error.message } satisfies Response),
    );
  });
}

/** The agent's end. Calls of the same function share a request, so a stalled disk builds up no queue. */
export function requestMachineFiles(link: IpcLink): MachineFiles {
  const responses = new Map<Request, Promise<Response>>();
  const resolvers = new Map<Request, (response: Response) => void>();
  link.onMessage(message => {
    const response = message as Response;
    responses.delete(response.request);
    resolvers.get(response.request)?.(response);
  });
  const ask = async <Value>(request: Request): Promise<Value> => {
    let response = responses.get(request);
    if (response === undefined) {
      response = new Promise(resolve => resolvers.set(request, resolve));
      responses.set(request, response);
      link.send(request);
    }
    const { value, error } = await response;
    if (error !== undefined) throw new Error(error);
    return value as Value;
  };
  return {
    readTls: () => ask('readTls'),
    findProvider: () => ask('findProvider'),
    fingerprintBinaries: () => ask('fingerprintBinaries'),
  };
}
