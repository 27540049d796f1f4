// Tracks the secrets of a running member or proxy during secret rotation. Each rotation adds a generation (a new set of
// passwords and a new API token) to the secrets file.

import type { EtcdStore } from '@understudy/store/etcd';
import {
  type ClusterSecrets,
  type ProxySecrets,
  type SecretGenerations,
  selectActiveSecrets,
} from '../cluster-dir/secrets.ts';
import { watchFiles } from '../cluster-dir/watch-files.ts';
import type { Logger } from '../log/log.ts';

const POLL_INTERVAL_MS = 2000;

type SecretsReader<Secrets> = (path: string) => Promise<SecretGenerations<Secrets>>;

/**
 * The secrets of a running service. A new generation may be added to the secrets file at any time. The cluster state
 * determines which generation is in use (the current generation).
 */
export class MachineSecrets<Secrets extends ProxySecrets = ClusterSecrets> {
  readonly #path: string;
  readonly #store: EtcdStore;
  readonly #read: SecretsReader<Secrets>;
  #generations: SecretGenerations<Secrets>;

  /** Throws `state-corrupt` if the file cannot be read. */
  static async open<Secrets extends ProxySecrets>(
    path: string,
    store: EtcdStore,
    read: SecretsReader<Secrets>,
  ): Promise<MachineSecrets<Secrets>> {
    return new MachineSecrets(path, store, read, await read(path));
  }

  private constructor(
    path: string,
    store: EtcdStore,
    read: SecretsReader<Secrets>,
    generations: SecretGenerations<Secrets>,
  ) {
    this.#read = read;
    this.#path = path;
    this.#store = store;
    this.#generations = generations;
  }

  get current(): Secrets {
    return selectActiveSecrets(this.#generations, this.#store.current.state);
  }

  /** All generations in the file except the current one, both newer and older, newest first. */
  get otherGenerations(): readonly Secrets[] {
    return [this.#generations.newest, ...this.#generations.earlier].filter(secrets => secrets !== this.current);
  }

  /** Only the generations that are older than the current one, newest first. */
  get olderGenerations(): readonly Secrets[] {
    return this.#generations.earlier.slice(this.#generations.earlier.indexOf(this.current) + 1);
  }

  /** The number of the newest generation in this machine's file. */
  get newestGeneration(): number {
    return this.#generations.generation;
  }

  /**
   * Calls `onChange` immediately, and again whenever the file changes or the cluster switches to another generation.
   * Returns a function that stops watching.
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
      read: async () => {
        const file = await this.#read(this.#path);
        // Reject a file that lacks the secrets in use, such as an outdated file or another cluster's file. With the
        // wrong secrets, this machine could not log in to the other members. If this machine runs the primary, it would
        // also set the roles' passwords from the wrong file, which would lock out all other machines.
        if (![file.newest, ...file.earlier].some(({ router }) => router === this.current.router))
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
