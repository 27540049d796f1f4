// Finds the changes on a server (the "source") that logical replication does not carry to its copy.

/** Maps each object, such as `index by_date in public`, to the lines that define it. */
export type Definitions = ReadonlyMap<string, readonly string[]>;

/** These lines define nothing. The command CLUSTER records its index, which is only the default for the next one. */
const DUMP_NOISE =
  /^(?:--|-- PostgreSQL database dump complete|\\unrestrict \w+|SET default_table_access_method = heap;|ALTER TABLE .* CLUSTER ON .*;|)$/;

/** Splits the output of `pg_dump --schema-only` at the comment before each object (_printTocEntry in pg_dump). */
export function parseSchemaDump(dump: string): Definitions {
  const definitions = new Map<string, readonly string[]>();
  const parts = dump.split(/^-- Name: (.*); Type: (.*); Schema: (.*); Owner: .*$/m);
  for (let i = 1; i < parts.length; i += 4) {
    const [name, type = '', schema, text = ''] = parts.slice(i, i + 4);
    const object = `${type.toLowerCase().replace('acl', 'privileges on')} ${name}${schema === '-' ? '' : ` in ${schema}`}`;
    const lines = text.split('\n');
    lines.splice(lines.findLastIndex(line => !DUMP_NOISE.test(line)) + 1);
    // A privilege that is revoked and granted again moves to the end.
    definitions.set(object, [...(definitions.get(object) ?? []), ...(type.endsWith('ACL') ? lines.sort() : lines)]);
  }
  return definitions;
}

/**
 * Splits the output of `pg_dumpall --roles-only` by role. Omits passwords, which the cutover copies, and LOGIN,
 * CONNECTION LIMIT and default_transaction_read_only, with which operators stop a role's writes for the cutover.
 */
export function parseRolesDump(dump: string): Definitions {
  const ignored =
    /^(?:\\(?:un)?restrict |--|ALTER ROLE .* SET default_transaction_read_only TO ).*$| (?:(?:NO)?LOGIN|CONNECTION LIMIT \d+|PASSWORD '[^']*')(?<=^ALTER ROLE .*)/gm;
  const definitions = new Map<string, readonly string[]>();
  let object = 'roles';
  for (const line of dump.replaceAll(ignored, '').split('\n').filter(Boolean)) {
    const role = /^[A-Z].*? (?:ROLE|TO) ((?:"[^"]*")+|\w+)/.exec(line)?.[1];
    if (role !== undefined) object = `role ${role}`;
    definitions.set(object, [...(definitions.get(object) ?? []), line].sort());
  }
  return definitions;
}

/** Returns a phrase for each difference, such as `new role app`. Quotes only columns and grants, never secrets. */
export function listDefinitionChanges(before: Definitions, after: Definitions): readonly string[] {
  return [...new Set([...before.keys(), ...after.keys()])].flatMap(object => {
    const [old, current] = [before.get(object), after.get(object)];
    if (old === undefined || current === undefined) return `${old ? 'dropped' : 'new'} ${object}`;
    if (old.join('\n') === current.join('\n')) return [];
    const [was = [], is = []] = [old, current].map(lines =>
      lines
        .filter(line => object.startsWith('table ') || line.startsWith('GRANT '))
        .map(line => line.trim().replace(/[,;]$/, '')),
    );
    const [gained, lost] = [is.find(line => !was.includes(line)), was.find(line => !is.includes(line))];
    return `changed ${object}${lost ? ` (had ${lost})` : ''}${gained ? ` (now has ${gained})` : ''}`;
  });
}

/** The versions of a table's catalog rows, which show changes that leave the same definition. */
export interface TableVersion {
  /** Changes if the table is created again or renamed. */
  readonly identity: string;
  readonly file: string;
  /** In the order of their numbers, including dropped ones. */
  readonly columns: readonly { readonly name: string; readonly xmin: string; readonly hasMissing: boolean }[];
}

/**
 * Says what has happened to a table's columns. New columns are ignored.
 *
 * - `altered`: one column was altered in place, which changes no rows.
 * - `rewritten`: the file is new too. ALTER COLUMN … TYPE … USING does that and publishes no rows. VACUUM FULL looks
 *   the same if a column was added with a default (RelationClearMissing in heap.c).
 * - `replaced`: a name may have meant another table or column, as when two columns swap their names and swap them back.
 */
export function classifyTableChange(
  before: TableVersion,
  after: TableVersion | undefined,
): 'none' | 'altered' | 'rewritten' | 'replaced' {
  if (after?.identity !== before.identity || before.columns.some(({ name }, i) => after.columns[i]?.name !== name))
    return 'replaced';
  const altered = before.columns.filter(({ xmin }, i) => after.columns[i]!.xmin !== xmin);
  const hasNewFile = after.file !== before.file;
  if (altered.length === 0) return 'none';
  if (altered.filter(({ hasMissing }) => !(hasMissing && hasNewFile)).length > 1) return 'replaced';
  return hasNewFile ? 'rewritten' : 'altered';
}
