// Requests to the Kubernetes API, with the pod's service account and within its namespace.
// https://kubernetes.io/docs/tasks/run-application/access-api-from-pod/

import { once } from 'node:events';
import type { IncomingMessage } from 'node:http';
import { request } from 'node:https';
import { json } from 'node:stream/consumers';
import { UnderstudyError } from '@understudy/core/cluster';
import { readFile } from '@understudy/os/fs';

const TIMEOUT_MS = 5000;

/** The kubelet replaces the token regularly, so each request reads it again. */
const readAccountFile = (name: string): Promise<string> =>
  readFile(`/var/run/secrets/kubernetes.io/serviceaccount/${name}`, 'utf8');

/**
 * Sends one request for a path such as `secrets/db-app`. The body of a PATCH is a JSON merge patch. Returns null if a
 * GET finds no such object. Throws `kubernetes-failed`.
 */
export async function callKubernetes<Result>(
  method: 'GET' | 'POST' | 'PATCH' | 'DELETE',
  path: string,
  body?: object,
): Promise<Result | null> {
  try {
    const group = path.startsWith('statefulsets') ? 'apis/apps' : 'api';
    const outgoing = request({
      host: process.env['KUBERNETES_SERVICE_HOST'],
      port: process.env['KUBERNETES_SERVICE_PORT'],
      method,
      path: `/${group}/v1/namespaces/${await readAccountFile('namespace')}/${path}`,
      ca: await readAccountFile('ca.crt'),
      headers: {
        authorization: `Bearer ${await readAccountFile('token')}`,
        'content-type': method === 'PATCH' ? 'application/merge-patch+json' : 'application/json',
      },
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    // After the headers, an error also ends the response, which reports it.
    outgoing.on('error', () => undefined).end(body && JSON.stringify(body));
    const [response] = (await once(outgoing, 'response')) as [IncomingMessage];
    const content = await json(response);
    if (response.statusCode === 404 && method === 'GET') return null;
    if (response.statusCode! >= 300) throw new Error((content as { message: string }).message);
    return content as Result;
  } catch (error) {
    const why = `${method} ${path}: ${(error as Error).message}`;
    throw new UnderstudyError('kubernetes-failed', { why }, { cause: error });
  }
}
