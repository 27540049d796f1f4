// Chooses the access rules of a cluster that imports a running server (the "source"): those that the operator has
// given, or else the source's. A copy that follows gets the source's rules as they are at the cutover.

import { lookup } from 'node:dns/promises';
import { isIPv6 } from 'node:net';
import { UnderstudyError } from '@understudy/core/cluster';
import { type AdminOrigin, blockingResult, type CheckResult, listMissingAdminRules } from '@understudy/core/import';
import { isInNetwork, succeeds } from '@understudy/os';
import { type Endpoint, withConnection } from '@understudy/postgres/client';
import { type AccessRulesTarget, checkAccessRules, parseAccessRules } from '@understudy/postgres/config';
import { readSourceAccessRules, type SourceAccessRules } from '@understudy/postgres/instance';
import { writeFileDurably } from '@understudy/store';

const READ_TIMEOUT_MS = 10_000;
const ADVICE =
  'Give the rules with `--access-rules FILE` or `accessRules`, or admit every role that has a password with `--access-rules none`';

/** What the operator has chosen. In a text of rules, an empty one means that the cluster has none. */
export interface ImportAccessOptions extends Omit<AccessRulesTarget, 'superuserRole'> {
  /** The `accessRules` of the configuration file. Each start compares the cluster's with them, so nothing is added. */
  readonly declared: string | null;
  /** The rules of `--access-rules`. */
  readonly given: string | null;
  /** The machines on which the operator runs commands, or `all` if their addresses change. */
  readonly adminHosts: readonly string[] | 'all';
}

/** What a later process needs if the source no longer answers. */
export interface ImportedRulesState {
  /** The source's rules, as they were first and last seen. */
  readonly first?: SourceAccessRules | undefined;
  readonly last?: SourceAccessRules | undefined;
  /** The rules of the new cluster. They are final once the cutover is decided. */
  readonly chosen?: string | null | undefined;
}

interface RulesSource {
  readonly endpoint: Endpoint;
  readonly displayAddress: string;
  /** The name of the new cluster's superuser. */
  readonly superuserRole: string;
}

/** Owns what an import knows about its source's rules, and the choice of the new cluster's. */
export class ImportedRules {
  readonly #source: RulesSource;
  readonly #options: ImportAccessOptions;
  #state: ImportedRulesState;

  constructor(source: RulesSource, options: ImportAccessOptions, saved: ImportedRulesState = {}) {
    this.#source = source;
    this.#options = options;
    this.#state = saved;
  }

  get state(): ImportedRulesState {
    return this.#state;
  }

  /** Reads the source's rules, unless others take their place. Throws connection errors. */
  async refresh(): Promise<void> {
    if ((this.#options.declared ?? this.#options.given) !== null) return;
    const endpoint = { ...this.#source.endpoint, protocol: 'sql' } as const;
    const last = await withConnection(endpoint, { timeoutMs: READ_TIMEOUT_MS }, readSourceAccessRules);
    this.#state = { first: last, ...this.#state, last };
  }

  /** Returns why the import must not begin, if so. Throws `bad-access-rules` for the operator's rules. */
  findObstacles(): readonly CheckResult[] {
    const { accessProblem } = this.#select(null);
    return accessProblem ? [blockingResult(`Its access rules would be lost, because ${accessProblem}.`, ADVICE)] : [];
  }

  /**
   * Sets `state.chosen`, and reports what the operator must know. `atCutover` has the rules of `finish-import`, and the
   * file for the source's earlier rules. Returns a refusal that continues a sentence that begins with the source's
   * name, or null. Throws `bad-access-rules` for the operator's rules.
   */
  async choose(
    databases: readonly string[],
    onNote: (note: string) => void,
    atCutover?: { readonly given: string | null; readonly earlierRulesFile: string },
  ): Promise<string | null> {
    const { declared } = this.#options;
    const given = atCutover?.given ?? null;
    if (declared !== null && given !== null)
      return 'cannot be taken over with --access-rules, because the configuration file has `accessRules`';
    if (atCutover && given === null) await succeeds(this.refresh());
    const { accessRules: text = null, accessProblem } = this.#select(given);
    if (accessProblem) return `has access rules that would be lost, because ${accessProblem}. ${ADVICE}`;
    const complete = async (rules: string | null): Promise<readonly [string | null, readonly string[]]> => {
      const added = rules === null || declared !== null ? [] : await this.#listAdminRules(rules, databases);
      return [rules && [...added, rules].join('\n'), added];
    };
    const [chosen, added] = await complete(text);
    this.#state = { ...this.#state, chosen };
    const { displayAddress, superuserRole } = this.#source;
    const isSources = (declared ?? given ?? this.#options.given) === null;
    if (chosen === null) onNote('The cluster gets no access rules, and admits every role that has a SCRAM password');
    else if (isSources) onNote(`The cluster gets the access rules of ${displayAddress}`);
    if (added.length > 0)
      onNote(
        `So that \`understudy psql\` and other commands can log in as ${superuserRole}, the rules begin with: ${added.join('; ')}`,
      );
    for (const note of chosen === null ? [] : this.#check(chosen)) onNote(note.replace(/\.$/, ''));
    const first = this.#state.first?.accessRules;
    if (atCutover && isSources && first !== undefined && first !== text) {
      const [earlier] = await complete(first);
      if (earlier !== null) await writeFileDurably(atCutover.earlierRulesFile, earlier, 0o600);
      const command = earlier === null ? 'reset' : `set ${atCutover.earlierRulesFile}`;
      onNote(
        `Warning: the access rules have changed since the copy began, and the cluster gets the new ones. If that change only stops the writers, undo it after the cutover with \`understudy config access ${command}\``,
      );
    }
    return null;
  }

  #select(givenAtCutover: string | null): SourceAccessRules {
    const own = this.#options.declared ?? givenAtCutover ?? this.#options.given;
    if (own) this.#check(own);
    if (own !== null) return { accessRules: own || null };
    const { last = { accessProblem: 'it does not answer' } } = this.#state;
    try {
      if (last.accessRules) this.#check(last.accessRules);
      return last;
    } catch (error) {
      if (!(error instanceof UnderstudyError)) throw error;
      return { accessProblem: `this cluster cannot use them (${error.details['why']})` };
    }
  }

  #check(text: string): readonly string[] {
    return checkAccessRules(text, { ...this.#options, superuserRole: this.#source.superuserRole });
  }

  async #listAdminRules(text: string, databases: readonly string[]): Promise<readonly string[]> {
    const origins = await findAdminOrigins(this.#options.adminHosts);
    return listMissingAdminRules(parseAccessRules(text), this.#source.superuserRole, databases, origins);
  }
}

async function findAdminOrigins(hosts: ImportAccessOptions['adminHosts']): Promise<readonly AdminOrigin[]> {
  if (hosts === 'all') return [{ network: 'all', isFrom: cidr => cidr === '0.0.0.0/0' }];
  const found = await Promise.all(hosts.map(host => lookup(host, { all: true }).catch(() => [])));
  // A connection to a wildcard or loopback address comes from the first loopback address.
  const addresses = found
    .flat()
    .map(({ address }) => address.replace(/^(127\..*|0\.0\.0\.0)$/, '127.0.0.1').replace(/^::$/, '::1'));
  return [...new Set(addresses)].map(address => ({
    network: `${address}/${isIPv6(address) ? 128 : 32}`,
    isFrom: cidr => isInNetwork(address, cidr),
  }));
}
