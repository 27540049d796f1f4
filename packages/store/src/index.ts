// The store of the cluster state: its interface, the file on one machine, and the link to child processes.

export { type StoreWithCurrentState } from './cached-store.ts';
export { getTemporaryPath, writeFileDurably } from './durable-file.ts';
export { EmbeddedStore, readStateFile } from './embedded.ts';
export { type IpcLink, openChannel } from './link.ts';
export { notifyListeners } from './listeners.ts';
export * from './process-link.ts';
export { RemoteStore } from './remote.ts';
export { serveStore } from './serve.ts';
