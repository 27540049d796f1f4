// Notices that a session has changed a setting on which the constants of one of its prepared statements depend. The
// router may have to parse the statement again on any connection, which would give those constants other values.

import type { StatementConstants } from '../backend/prepared-statements.ts';
import type { ReportedParameters } from '../backend/reported-parameters.ts';
import type { SettingValueMap } from '../backend/settings-set.ts';
import type { ClientRequest } from './client-request.ts';
import { bindSettingNames } from './description/statements.ts';

/** The settings of a session, as of its last completed request. */
export interface KnownSettings {
  readonly reported: ReportedParameters;
  /** The settings outside the open transaction. */
  readonly current: SettingValueMap;
  readonly requestsOfTransaction: readonly ClientRequest[];
}

/** Returns the check for one statement, whose constants depend on the settings in `names`. */
export function watchConstants(
  names: readonly string[],
  session: { getKnownSettings(): KnownSettings },
): StatementConstants {
  let valuesAtParse: readonly unknown[] | undefined;
  return {
    findChangedSetting(request: ClientRequest) {
      const known = session.getKnownSettings();
      const values = names.map(name => readValue(name, request, known));
      valuesAtParse ??= values;
      return names.find((_, i) => values[i] !== valuesAtParse![i]);
    },
  };
}

/** If the router does not know a setting's value during `request`, the request that has set it stands for the value. */
function readValue(name: string, request: ClientRequest, known: KnownSettings): unknown {
  const changesSetting = (each: ClientRequest): boolean =>
    bindSettingNames(each.effects, each).some(
      effect => effect.kind === 'reset-all' || ('name' in effect && effect.name === name),
    );
  if (changesSetting(request)) return request;
  const reported = [...known.reported].find(([each]) => each.toLowerCase() === name);
  return reported?.[1] ?? known.requestsOfTransaction.findLast(changesSetting) ?? known.current.values.get(name);
}
