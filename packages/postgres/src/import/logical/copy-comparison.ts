// Names the roles, rights and objects in which a logical copy (the "target") differs from the external server (the
// "source").

import { type CopyDifference, compareCopy } from '@understudy/core/import';
import { succeeds } from '@understudy/os';
import type { Endpoint } from '../../client/connection.ts';
import { runStatements } from './catalog.ts';
import { readDatabaseFacts, readServerFacts } from './object-facts.ts';

/** Can compare repeatedly, and reports each difference once. The methods throw the errors of withConnection. */
export class CopyComparison {
  readonly #source: Endpoint;
  readonly #target: Endpoint;
  readonly #signal: AbortSignal;
  readonly #reported = new Set<string>();
  readonly #unreported: CopyDifference[] = [];

  constructor(source: Endpoint, target: Endpoint, signal: AbortSignal) {
    this.#source = source;
    this.#target = target;
    this.#signal = signal;
  }

  /** Compares the roles and databases, and the contents of template1, which is not copied. */
  async compareServer(): Promise<void> {
    const read = (endpoint: Endpoint) => readServerFacts(endpoint, this.#signal);
    this.#add(compareCopy(await read(this.#source), await read(this.#target)));
    const canConnect = await succeeds(runStatements({ ...this.#source, database: 'template1' }, []));
    if (canConnect) await this.compareDatabase('template1', 'schema');
  }

  /** Large objects belong to the data, which a copy that follows the source gets only at the cutover. */
  async compareDatabase(database: string, scope: 'schema' | 'schema-and-data'): Promise<void> {
    const read = (endpoint: Endpoint) => readDatabaseFacts({ ...endpoint, database }, scope !== 'schema', this.#signal);
    this.#add(compareCopy(...(await Promise.all([read(this.#source), read(this.#target)]))));
  }

  /** Returns the differences that were found since the last call. */
  takeDifferences(): readonly CopyDifference[] {
    return this.#unreported.splice(0);
  }

  #add(differences: readonly CopyDifference[]): void {
    for (const { change, objects: all } of differences) {
      const objects = all.filter(object => !this.#reported.has(`${object}: ${change}`));
      for (const object of objects) this.#reported.add(`${object}: ${change}`);
      if (objects.length > 0) this.#unreported.push({ change, objects });
    }
  }
}
