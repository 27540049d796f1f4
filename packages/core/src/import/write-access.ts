// Finds the changes with which an operator has stopped the writers of a server (the "source"), and that its copy has
// inherited.

/** The roles and databases through which applications can write to a server. Names are quoted for SQL. */
export interface WriteAccess {
  /** All roles, and PUBLIC. */
  readonly roles: readonly string[];
  /** Maps the remedy for a lost right, in which `%s` stands for the role, to the roles that have that right. */
  readonly rights: Readonly<Record<string, readonly string[]>>;
  /** The remedies for the restrictions in force. One that `isOrdinary` is also common on a server in normal use. */
  readonly restrictions: readonly { readonly remedy: string; readonly isOrdinary: boolean }[];
}

/** Returns the remedies for what keeps applications from writing to `copy`. `before` is from the import's start. */
export function listWriteBarriers(before: WriteAccess, copy: WriteAccess): readonly string[] {
  const roles = new Set(copy.roles);
  const known = new Set(before.restrictions.filter(({ isOrdinary }) => isOrdinary).map(({ remedy }) => remedy));
  const remedies = [
    ...copy.restrictions.map(({ remedy }) => remedy).filter(remedy => !known.has(remedy)),
    ...Object.entries(copy.rights).flatMap(([remedy, holders]) => {
      const current = new Set(holders);
      const losers = (before.rights[remedy] ?? []).filter(role => roles.has(role) && !current.has(role));
      const at = remedy.lastIndexOf('%s');
      return losers.map(role => remedy.slice(0, at) + role + remedy.slice(at + 2));
    }),
  ];
  // The setting may also apply to the session in which the operator runs the remedies.
  const mayBeReadOnly = remedies.some(remedy => remedy.endsWith('default_transaction_read_only'));
  return mayBeReadOnly ? ['BEGIN READ WRITE', ...remedies, 'COMMIT'] : remedies;
}
