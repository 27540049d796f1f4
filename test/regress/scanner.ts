// Checks on PostgreSQL's regression SQL that the scanner never finds fewer references in a query than the parser.
//
//     npm run check -- scanner

import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { findStatementEnds } from '@understudy/sql';
import { loadParser } from '../../packages/sql/test/parser.ts';
import { findMissedReferences } from '../../packages/sql/test/scanner-bound.ts';
import { getDebianSource } from '../apps/debian-source.ts';

const PSQL_COMMANDS_AND_COPY_DATA = /^copy [^;]*from stdin[^;]*;[^;]*?^\\\.$|^\\.*$/gim;

const directory = join(await getDebianSource('postgresql-15', '15'), 'src/test/regress/sql');
const parser = await loadParser();
let [compared, failed] = [0, 0];
for (const file of readdirSync(directory)) {
  const script = Buffer.from(readFileSync(join(directory, file), 'utf8').replace(PSQL_COMMANDS_AND_COPY_DATA, ''));
  const ends = findStatementEnds(script);
  for (const [i, end] of ends.entries()) {
    const sql = script.toString('utf8', ends[i - 1] ?? 0, end).replace(/^[\s;]+/, '');
    const missed = findMissedReferences(parser, sql);
    if (missed !== null) compared++;
    if (!missed?.length) continue;
    failed++;
    process.stdout.write(`${file}: missed ${[...new Set(missed)].join(', ')} in ${JSON.stringify(sql)}\n`);
  }
}
process.stdout.write(`${compared} statements compared, ${failed} with a missed reference\n`);
process.exitCode = failed > 0 || compared === 0 ? 1 : 0;
