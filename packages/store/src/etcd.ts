// The store on several machines, and the administration of its etcd.

export { CoalescingWriter } from './etcd/coalescing-writer.ts';
export { type EtcdProblem } from './etcd/condition.ts';
export { type EtcdCredentials, EtcdError, type EtcdTls } from './etcd/gateway.ts';
export { type TopicMessage } from './etcd/key-cache.ts';
export { callEtcd, type EtcdMember, type EtcdNodeStatus, fetchEtcdNodeStatus, listEtcdMembers } from './etcd/nodes.ts';
export { deriveEtcdProxyPassword, ETCD_PROXY_USER, ETCD_ROOT_USER } from './etcd/roles.ts';
export { EtcdStore, type EtcdStoreOptions } from './etcd/store.ts';
export { announceWaitingMember, askWaitingMembers, createQuestionResponder } from './etcd/waiting-members.ts';
