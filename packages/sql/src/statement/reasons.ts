// The reasons for a statement's classification, and their user-facing descriptions. A statement reports only the first
// of its causes, so a reason only explains. Decisions rest on the statement's type and facts (facts.ts).

/**
 * - A code that ends in `-leads` means that the function, relation, operator, type or cast depends, directly or
 *   indirectly, on something that needs the primary.
 * - `read-otherwise` means that the server and the router may disagree on where the text's string literals end.
 */
const DESCRIPTIONS = {
  read: 'reads only; any replica that is fresh enough may answer',
  'read-catalog': 'reads the system catalogs, which are the same on every server',
  empty: 'no statement in the text',
  'explain-read': 'explains a read',
  'copy-out': 'copies rows out to the client',
  insert: 'INSERT writes',
  update: 'UPDATE writes',
  delete: 'DELETE writes',
  merge: 'MERGE writes',
  'writing-cte': 'a WITH query in it writes',
  'row-lock': 'locks the rows that it reads (FOR UPDATE or FOR SHARE), which only the primary can do',
  'select-into': 'SELECT INTO creates a table',
  call: 'CALL runs a procedure, which may write',
  'do-block': 'DO runs a code block, which may write',
  'copy-in': 'COPY FROM writes',
  'copy-server-file': 'COPY reads or writes a file or a program on the server',
  ddl: 'changes definitions in the database',
  'whole-database': 'is about a whole database, to which nobody may be connected',
  maintenance: 'is maintenance, which only the primary can do',
  'lock-table': 'LOCK TABLE only has an effect on the server that takes the writes',
  notify: 'NOTIFY is sent from the primary',
  'explain-write': 'explains a statement that needs the primary',
  'function-writes': 'calls a function that writes',
  'function-of-session': 'calls a function that reads or changes the state of its session',
  'function-of-server': 'calls a function that depends on the server it runs on',
  'function-of-primary': 'calls a function that only the primary can answer',
  'function-volatile': 'calls a volatile function, which may write',
  'function-leads': 'calls a function that leads to something only the primary can do',
  'function-unknown': 'calls a function that the router does not know yet, and that may write',
  'function-denied': 'calls a function that the configuration sends to the primary',
  'relation-of-server': 'reads a view that describes the running server',
  'relation-of-session': 'reads a relation that belongs to the session on its backend',
  'relation-of-primary': 'reads a relation whose content only the primary has',
  'relation-leads': 'reads a relation that leads to something only the primary can do',
  'relation-unknown': 'reads a relation that the router does not know yet',
  'operator-leads': 'uses an operator that leads to something only the primary can do',
  'type-leads': 'uses a type that leads to something only the primary can do',
  'cast-leads': 'may use a cast that leads to something only the primary can do',
  show: 'SHOW returns a setting of the server; clients use it to find out whether they can write',
  'session-state': 'changes the state of the session',
  listen: 'LISTEN is served by the primary, where NOTIFY is sent',
  'prepared-in-session': 'uses a statement that this session prepared with PREPARE',
  cursor: 'uses a cursor, which belongs to its connection',
  'temporary-object': 'creates a temporary object, which belongs to its connection',
  'transaction-control': 'begins, ends or marks a transaction',
  'two-phase-commit': 'is two-phase commit, which only the primary can do',
  'several-statements':
    'is a text with several statements, and one of them controls a transaction or changes the session',
  'router-command': 'is answered by the router itself',
  unparsable: 'cannot be parsed with the grammar of PostgreSQL 18',
  'parser-failed': "could not be classified, because the router's parser failed",
  'too-long': 'is too long to be parsed',
  'read-otherwise':
    'has strings that the server reads differently, because of client_encoding or standard_conforming_strings',
  'refused-read-only': 'was refused by a replica before, because it writes (25006)',
  'hint-primary': 'has a comment that asks for the primary',
  'hint-replica': 'has a comment that asks for a replica',
} as const;

export type ClassificationReasonCode = keyof typeof DESCRIPTIONS;

/** A reason code with its detail: the function, relation or setting concerned, or an empty string. */
export interface ClassificationReason {
  readonly code: ClassificationReasonCode;
  readonly detail: string;
}

export const toReason = (code: ClassificationReasonCode, detail = ''): ClassificationReason => ({ code, detail });

/** Returns the user-facing description of a reason, such as `calls a function that writes: nextval`. */
export function describeClassificationReason(reason: ClassificationReason): string {
  const description = DESCRIPTIONS[reason.code];
  return reason.detail === '' ? description : `${description}: ${reason.detail}`;
}
