// Names the roles, rights and objects in which a logical copy (the "target") differs from the external server (the
// "source").

import {
  type CopyDifference,
  compareCopy,
  compareOperators,
  mergeDifferences,
  type ObjectFacts,
  type OperatorUses,
} from '@understudy/core/import';
import { succeeds } from '@understudy/os';
import type { Endpoint } from '../../client/connection.ts';
import { queryColumn, runStatements } from './catalog.ts';
import { findOutdatedLexemes, readOperatorUses } from './changed-meanings.ts';
import { readDatabaseFacts, readServerFacts } from './object-facts.ts';

const MAJOR_SQL = "SELECT current_setting('server_version_num')::int / 10000";

/** Can compare repeatedly, and reports each difference once. The methods throw the errors of withConnection. */
export class CopyComparison {
  readonly #source: Endpoint;
  readonly #target: Endpoint;
  readonly #signal: AbortSignal;
  readonly #reported = new Set<string>();

  constructor(source: Endpoint, target: Endpoint, signal: AbortSignal) {
    this.#source = source;
    this.#target = target;
    this.#signal = signal;
  }

  /**
   * Reads the source's roles, these databases, and template1, which is not copied. The returned function compares the
   * target with them, no longer needs the source, and returns the new differences. Large objects belong to the data,
   * which a copy that follows the source gets only at the cutover.
   */
  async readSource(
    databases: readonly string[],
    scope: 'schema' | 'schema-and-data',
    sourceSignal: AbortSignal,
  ): Promise<() => Promise<readonly CopyDifference[]>> {
    const hasTemplate = await succeeds(runStatements({ ...this.#source, database: 'template1' }, [], sourceSignal));
    const read = async (endpoint: Endpoint, signal: AbortSignal): Promise<readonly ObjectFacts[]> => {
      const facts: ObjectFacts[] = [];
      for (const database of databases)
        facts.push(await readDatabaseFacts({ ...endpoint, database }, scope !== 'schema', signal));
      facts.push(await readServerFacts(endpoint, signal));
      if (hasTemplate) facts.push(await readDatabaseFacts({ ...endpoint, database: 'template1' }, false, signal));
      return facts;
    };
    const sourceFacts = await read(this.#source, sourceSignal);
    const readMajor = async (server: Endpoint) => Number(await queryColumn(server, MAJOR_SQL, sourceSignal));
    const versions = { from: await readMajor(this.#source), to: await readMajor(this.#target), keepsFiles: false };
    const operators = new Map<string, OperatorUses>();
    for (const database of databases)
      operators.set(database, await readOperatorUses({ ...this.#source, database }, sourceSignal));
    return async () => {
      const meanings: CopyDifference[] = [];
      for (const [database, uses] of operators) {
        const copy = { ...this.#target, database };
        meanings.push(...compareOperators(uses, await readOperatorUses(copy, this.#signal)));
        meanings.push(...(await findOutdatedLexemes(copy, versions, this.#signal)));
      }
      const others = (await read(this.#target, this.#signal)).flatMap((facts, i) =>
        compareCopy(sourceFacts[i]!, facts),
      );
      return this.#selectNew([...mergeDifferences(meanings), ...others]);
    };
  }

  #selectNew(differences: readonly CopyDifference[]): readonly CopyDifference[] {
    return differences.flatMap(({ change, objects: all }) => {
      const objects = all.filter(object => !this.#reported.has(`${object}: ${change}`));
      for (const object of objects) this.#reported.add(`${object}: ${change}`);
      return objects.length > 0 ? { change, objects } : [];
    });
  }
}
