// Copies the event triggers of a database. Hosting services let ordinary roles own them. PostgreSQL refuses that,
// because an event trigger runs its function with the rights of any role that runs DDL, including superusers.

import { PostgresError } from '@understudy/core/cluster';
import type { Endpoint } from '../../client/connection.ts';
import { runStatements } from './catalog.ts';

const EVENT_TRIGGERS_SQL = `SELECT evtname AS name, evtfoid::regproc AS function, prefix || 'DISABLE' AS disable,
    prefix || mode AS enable, CASE WHEN o.rolsuper THEN prefix || owner END AS own,
    o.rolsuper OR f.rolsuper OR evtenabled = 'D' AS trusted,
    encode(convert_to(prefix, getdatabaseencoding()), 'hex') AS prefix, encode(convert_to(owner, getdatabaseencoding()), 'hex') AS owner
  FROM pg_event_trigger t JOIN pg_roles o ON o.oid = evtowner JOIN pg_proc p ON p.oid = evtfoid JOIN pg_roles f ON f.oid = proowner,
    format('ALTER EVENT TRIGGER %I ', evtname) prefix, format('OWNER TO %I', o.rolname) owner,
    concat(CASE evtenabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' ELSE 'ENABLE' END) mode
  WHERE NOT EXISTS (SELECT FROM pg_depend WHERE classid = t.tableoid AND objid = t.oid AND deptype = 'e')`;

/** Statements for the copy. `enable` gives the triggers their final state. */
export type EventTriggerStatements = Readonly<Record<'enable' | 'disable', readonly string[]>>;

/**
 * Changes pg_dump's post-data script so that it creates the event triggers disabled, and the import's DDL fires none.
 * The copy's superuser gets those of ordinary roles. They stay disabled if an ordinary role owns the function too.
 * Throws `clone-failed`, and the errors of withConnection.
 */
export async function disableEventTriggersInDump(
  source: Endpoint,
  postData: Buffer,
  onNote: (note: string) => void,
): Promise<EventTriggerStatements & { readonly script: Buffer }> {
  type Column = 'prefix' | 'owner' | 'enable' | 'disable';
  const triggers = await runStatements<Column>(source, ['SET quote_all_identifiers = on', EVENT_TRIGGERS_SQL]);
  // The script is in the database's encoding, and latin1 preserves any bytes.
  let script = postData.toString('latin1');
  const decode = (hex: string): string => Buffer.from(hex, 'hex').toString('latin1');
  for (const { name, prefix, owner, trusted, enable, function: called } of triggers) {
    const trigger = `event trigger ${name} (database ${source.database})`;
    const parts = script.split(`\n${decode(prefix + owner)};\n`);
    if (parts.length !== 2)
      throw new PostgresError('clone-failed', `the ${trigger} changed as the copy began. Start again`);
    script = parts.join(`\n${decode(prefix)}DISABLE;\n`);
    if (trusted !== 't')
      onNote(
        `Warning: the ${trigger} is disabled in the copy, because the owner of ${called} could run code as a superuser through it. If you trust that role, run this as the new cluster's superuser: ${enable}`,
      );
  }
  return {
    script: Buffer.from(script, 'latin1'),
    enable: triggers.flatMap(({ trusted, own, enable }) => (trusted === 't' ? [own ?? '', enable] : [])),
    disable: triggers.map(({ disable }) => disable),
  };
}
