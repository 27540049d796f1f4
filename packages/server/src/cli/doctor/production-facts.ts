// Observes a running cluster for `doctor --production`.

import { once } from 'node:events';
import { connect } from 'node:net';
import { SSL_REQUEST } from '@understudy/wire';
import { inspectClusterDirectory } from '../../cluster-dir/directory.ts';
import { clusterPaths } from '../../cluster-dir/paths.ts';
import { GET_TIMEOUT_MS } from '../client/api-client.ts';
import { connectToApi } from '../client/target.ts';
import type { CommandContext, CommonCliOptions } from '../context/command-context.ts';
import type { ProductionFacts } from './production.ts';

/** Throws UnderstudyError if the cluster does not run, or refuses the token. */
export async function gatherProductionFacts(
  context: CommandContext,
  options: CommonCliOptions,
): Promise<ProductionFacts> {
  const client = await connectToApi(context, options, 'doctor');
  const status = await client.status();
  const isRemote = options.url !== undefined || (options.data === undefined && Boolean(context.env['UNDERSTUDY_URL']));
  const directory = isRemote ? null : await inspectClusterDirectory(clusterPaths(status.dataDirectory));
  return {
    status,
    usage: await client.resourceUsage(GET_TIMEOUT_MS),
    settings: await client.settings(),
    hasAccessRules: (await client.accessRules()) !== null,
    routerOffersTls: await offersTls(new URL(status.endpoints.router)).catch(() => null),
    isReadableWithoutToken: await client.isReadableWithoutToken(),
    provider: directory?.kind === 'ours' ? directory.marker.provider : null,
  };
}

/** Source: https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-SSL */
async function offersTls({ hostname, port }: URL): Promise<boolean> {
  const socket = connect(Number(port), hostname.replace(/^\[|\]$/g, ''));
  socket.write(SSL_REQUEST);
  const [answer] = await once(socket, 'data', { signal: AbortSignal.timeout(GET_TIMEOUT_MS) }).finally(() =>
    socket.destroy(),
  );
  return String(answer) === 'S';
}
