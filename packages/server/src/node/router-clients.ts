// Lets a member ask the routers on other machines, through etcd, to list or disconnect their clients.

import { randomUUID } from 'node:crypto';
import type { AskRouters, ClientsRequest, RouterClients } from '../proxy/messages.ts';
import type { EtcdStore } from '../store/etcd/store.ts';
import { isClientsResponse } from './proxy-messages.ts';

const REQUEST_TOPIC = 'client-requests';
const responseTopic = (member: string): string => `clients-for-${member}`;
const TIMEOUT_MS = 3000;
/** Keeps a response well below etcd's limit of 1.5 MiB for a value. */
const MAX_CLIENTS = 2000;

type TopicStore = Pick<EtcdStore, 'publishTopicMessage' | 'watchTopicMessages'>;
type Request = ClientsRequest & { readonly requestId: string };
type Response = RouterClients & { readonly requestId: unknown };

/** Answers the members' requests until the returned function is called. */
export function serveRouterClients(store: TopicStore, router: string, ask: AskRouters): () => void {
  const respond = async (member: string, { requestId, ...request }: Request): Promise<void> => {
    const { clients, terminated = 0, isComplete } = await ask(request);
    await store.publishTopicMessage(responseTopic(member), router, {
      requestId,
      terminated,
      clients: clients.slice(0, MAX_CLIENTS),
      isComplete: isComplete && clients.length <= MAX_CLIENTS,
    } satisfies Response);
  };
  return store.watchTopicMessages(({ topic, from, content }) => {
    // The member reports a missing response.
    if (topic === REQUEST_TOPIC && content !== null && typeof content === 'object')
      respond(from, content as Request).catch(() => undefined);
  });
}

/** Never rejects. A member must make one request at a time, because each replaces the previous one in etcd. */
export function requestRouterClients(
  store: TopicStore,
  member: string,
  routerCount: number,
  request: ClientsRequest,
): Promise<RouterClients> {
  if (routerCount === 0) return Promise.resolve({ clients: [], isComplete: true });
  const requestId = randomUUID();
  const responses: Response[] = [];
  return new Promise(resolve => {
    const finish = (): void => {
      clearTimeout(timer);
      unwatch();
      // A router that reads etcd later must not disconnect the clients that it has by then.
      store.publishTopicMessage(REQUEST_TOPIC, member, null).catch(() => undefined);
      resolve({
        clients: responses.flatMap(({ clients }) => clients),
        terminated: responses.reduce((sum, { terminated = 0 }) => sum + terminated, 0),
        isComplete: responses.filter(({ isComplete }) => isComplete).length === routerCount,
      });
    };
    const timer = setTimeout(finish, TIMEOUT_MS);
    const unwatch = store.watchTopicMessages(({ topic, content }) => {
      const response = topic === responseTopic(member) ? (content as Response | null) : null;
      if (response?.requestId === requestId && isClientsResponse(response) && responses.push(response) === routerCount)
        finish();
    });
    store.publishTopicMessage(REQUEST_TOPIC, member, { ...request, requestId } satisfies Request).catch(finish);
  });
}
