// Tracks the secrets of a running member or proxy during secret rotation. Each rotation adds a generation (a new set of
// passwords and a new API token) to the secrets file.

import {
  type ClusterSecrets,
  readSecretGenerations,
  type SecretGenerations,
  selectActiveSecrets,
} from '../cluster-dir/secrets.ts';
import { watchFiles } from '../cluster-dir/watch-files.ts';
import type { Logger } from '../log/log.ts';
import type { EtcdStore } from '../store/etcd/store.ts';

const POLL_INTERVAL_MS = 2000;

/**
 * The secrets of a running service. Its secrets file may get a new generation at any time; the cluster state determines
 * which generation is in use.
 */
export class MachineSecrets {
  readonly #path: string;
  readonly #store: EtcdStore;
  #generations: SecretGenerations;

  /** Throws `state-corrupt` if the file cannot be read. */
  constructor(path: string, store: EtcdStore) {
    this.#path = path;
    this.#store = store;
    this.#generations = readSecretGenerations(path);
  }

  get current(): ClusterSecrets {
    return selectActiveSecrets(this.#generations, this.#store.current.state);
  }

  /** The file's generations other than the current one, newest first. */
  get otherGenerations(): readonly ClusterSecrets[] {
    return [this.#generations.newest, ...this.#generations.earlier].filter(secrets => secrets !== this.current);
  }

  /** The generations older than the current one. */
  get olderGenerations(): readonly ClusterSecrets[] {
    return this.#generations.earlier.slice(this.#generations.earlier.indexOf(this.current) + 1);
  }

  /** The number of the newest generation in this machine's file. */
  get newestGeneration(): number {
    return this.#generations.generation;
  }

  /**
   * Calls `onChange` now, and whenever the file or the generation in use changes. Returns a function that stops
   * watching.
   */
  watch(log: Logger, onChange: () => void): () => void {
    let activeGeneration: number | null = null;
    const unwatch = this.#store.watch({
      onState: ({ state: { secretsGeneration = 0 } }) => {
        if (secretsGeneration === activeGeneration) return;
        activeGeneration = secretsGeneration;
        if (activeGeneration > this.newestGeneration)
          log.warn(`The cluster has newer secrets than ${this.#path}. Copy the current file there.`);
        onChange();
      },
      onReport: () => undefined,
    });
    const unwatchFile = watchFiles(this.#generations, {
      read: () => {
        const file = readSecretGenerations(this.#path);
        // Reject a file that lacks the secrets in use, such as an outdated file or that of another cluster. With it,
        // this machine could not log in to the other members. On the primary's machine, the roles would get its
        // passwords, and no other machine could log in.
        if (![file.newest, ...file.earlier].some(({ replication }) => replication === this.current.replication))
          throw new Error(`${this.#path} does not follow from the secrets that are in use`);
        return file;
      },
      apply: file => {
        this.#generations = file;
        onChange();
      },
      warn: reason => log.warn(`The secrets stay as they were: ${reason}`),
      intervalMs: POLL_INTERVAL_MS,
    });
    return () => {
      unwatch();
      unwatchFile();
    };
  }
}
