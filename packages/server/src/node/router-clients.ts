// Lets a member ask the routers on other machines, through etcd, which client uses which backend.

import { randomUUID } from 'node:crypto';
import type { RouterClients } from '../proxy/messages.ts';
import type { EtcdStore } from '../store/etcd/store.ts';

const REQUEST_TOPIC = 'client-requests';
const responseTopic = (member: string): string => `clients-for-${member}`;
const TIMEOUT_MS = 3000;
/** Keeps a response well below etcd's limit of 1.5 MiB for a value. */
const MAX_CLIENTS = 2000;

type TopicStore = Pick<EtcdStore, 'publishTopicMessage' | 'watchTopicMessages'>;
type Response = RouterClients & { readonly requestId: unknown };

/** Answers the members' requests until the returned function is called. */
export function serveRouterClients(store: TopicStore, router: string, list: () => Promise<RouterClients>): () => void {
  const respond = async (member: string, requestId: unknown): Promise<void> => {
    const { clients, isComplete } = await list();
    await store.publishTopicMessage(responseTopic(member), router, {
      requestId,
      clients: clients.slice(0, MAX_CLIENTS),
      isComplete: isComplete && clients.length <= MAX_CLIENTS,
    } satisfies Response);
  };
  return store.watchTopicMessages(({ topic, from, content }) => {
    // The member reports a missing response.
    if (topic === REQUEST_TOPIC && content !== null) respond(from, content).catch(() => undefined);
  });
}

/** Never rejects. A member must make one request at a time, because each replaces the previous one in etcd. */
export function requestRouterClients(store: TopicStore, member: string, routerCount: number): Promise<RouterClients> {
  if (routerCount === 0) return Promise.resolve({ clients: [], isComplete: true });
  const requestId = randomUUID();
  const responses: Response[] = [];
  return new Promise(resolve => {
    const finish = (): void => {
      clearTimeout(timer);
      unwatch();
      resolve({
        clients: responses.flatMap(({ clients }) => clients),
        isComplete: responses.filter(({ isComplete }) => isComplete).length === routerCount,
      });
    };
    const timer = setTimeout(finish, TIMEOUT_MS);
    const unwatch = store.watchTopicMessages(({ topic, content }) => {
      const response = topic === responseTopic(member) ? (content as Response | null) : null;
      if (response?.requestId === requestId && responses.push(response) === routerCount) finish();
    });
    store.publishTopicMessage(REQUEST_TOPIC, member, requestId).catch(finish);
  });
}
