// Stages the data for `restore --before`, and checks that it has the named object.

import { queryRestoredData } from '@understudy/archive';
import type { Removal, RemovalStatement } from '@understudy/core/archive';
import { buildRemovalCheck, toNotFoundError, WRONG_OBJECT } from './find-removal.ts';
import { type RestorePlan, type StagedRestore, type StageRestoreOptions, stageRestore } from './restore.ts';

/** Also returns the name that the removal's database had. Throws `drop-not-found`, and the errors of `stageRestore`. */
export async function stageRestoreBeforeRemoval(
  plan: RestorePlan,
  statement: RemovalStatement,
  removal: Removal,
  options: StageRestoreOptions,
): Promise<{ readonly staged: StagedRestore; readonly database: string }> {
  const staged = await stageRestore(plan, options);
  const query = (database: string | null, ...statements: readonly string[]): Promise<readonly string[]> =>
    queryRestoredData(staged.spec, staged.spec.paths.dataDirectory, { database, statements });
  const [database] = await query(
    null,
    `SELECT datname FROM pg_database WHERE oid = ${removal.databaseOid} AND datconnlimit <> -2`,
  );
  if (database === undefined || (await query(database, buildRemovalCheck(statement, removal))).length === 0)
    throw toNotFoundError(statement, WRONG_OBJECT);
  if (removal.isPrepared) {
    // Just before its COMMIT PREPARED, the transaction still locks the table. Its name may contain any character.
    const [hexId = ''] = await query(
      database,
      `SELECT encode(convert_to(gid, 'SQL_ASCII'), 'hex') AS id FROM pg_prepared_xacts WHERE transaction = '${removal.xid}'`,
    );
    await query(database, `ROLLBACK PREPARED E'${hexId.replaceAll(/../g, '\\x$&')}'`);
  }
  return { staged, database };
}
