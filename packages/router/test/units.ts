// Builds classified client requests for unit tests.

import { SqlClassifier } from '@understudy/core/sql';
import { addText, type ClientUnit, newUnit } from '../src/units/client-unit.ts';
import { sqlParser } from '../src/statements/sql-parser.ts';

export const classifier: SqlClassifier = new SqlClassifier({ parser: await sqlParser() });

/** Returns a complete request that executes these texts. */
export function unitOf(...texts: readonly string[]): ClientUnit {
  const unit = newUnit(texts.length === 1 ? 'query' : 'extended', 0);
  for (const text of texts) addText(unit, classifier.classifyText(text), true);
  unit.complete = true;
  return unit;
}
