// Derives access rules from the pg_hba.conf of another server.

import { type SourceConfiguration, UnderstudyError } from '@understudy/core/cluster';
import { withoutManagedBlock } from './managed-block.ts';
import { digestOtherLines, findOriginalRules, withoutAccessBlock } from './member-hba.ts';
import { parseAccessRules } from './parse-access-rules.ts';
import { withNameMaps } from './parse-name-maps.ts';
import { renderHba } from './settings-files.ts';

/** Returns the rules that admit no more clients than a server with this pg_hba.conf, or why there are none. Pure. */
export function extractAccessRules(
  hba: string,
  ident = '',
): Pick<SourceConfiguration, 'accessRules' | 'accessProblem'> {
  const original = findOriginalRules(hba);
  if (original === null) {
    if (withoutAccessBlock(hba) !== hba) return { accessProblem: 'it runs an older version of Understudy' };
    const defaults = [renderHba('password'), renderHba('certificate')];
    if (defaults.map(digestOtherLines).includes(digestOtherLines(hba))) return { accessRules: null };
  }
  const ownLines = withoutManagedBlock(hba);
  // The empty lines keep the numbers in a message right. A comment that ends in a backslash continues.
  const uncommented = ownLines.replace(/^[ \t]*#(?:.*\\\r?\n)*.*/gm, comment => comment.replace(/.+/g, ''));
  // The rules are stored in the cluster and its backups.
  const accessRules = original ?? withNameMaps(uncommented.replace(/#.*ldapbindpasswd=.*/g, ''), ident);
  try {
    const rules = parseAccessRules(accessRules);
    // A member sees the router's address, whereas access rules apply to the client's.
    if (original === null && ownLines !== hba && rules.some(({ address }) => address !== 'all'))
      return { accessProblem: 'its pg_hba.conf was edited by hand' };
    return { accessRules: original ?? accessRules.replace(/(?<!\\\r?\n)^\s*\n/gm, '') };
  } catch (error) {
    if (!(error instanceof UnderstudyError)) throw error;
    return { accessProblem: `a router cannot enforce its pg_hba.conf (${error.details['why']})` };
  }
}
