// Plans the defaults of settings, which roles and databases have in the same way.

import { AGENT_ROLE } from '../cluster/managed-roles.ts';
import type { PlanBuilder, Subject } from './plan-builder.ts';
import { formatSettingArguments, quoteIdentifier, showName } from './sql-text.ts';
import type { Action, SessionDefaults } from './types.ts';

export function planSettings(
  plan: PlanBuilder,
  subject: Subject,
  declared: SessionDefaults,
  present: SessionDefaults,
): void {
  const [kind, name] = subject;
  const where = `for the ${kind} ${showName(name)}`;
  const path = [`${kind}s`, name, 'settings'];
  const alter = (clause: string): Action => {
    const sql = `ALTER ${kind.toUpperCase()} ${quoteIdentifier(name)} ${clause}`;
    // The database may not exist yet, and a role accepts the same settings.
    return kind === 'role'
      ? { kind, sql }
      : { kind: 'cluster', statements: [sql], rehearsal: `ALTER ROLE ${AGENT_ROLE} ${clause}` };
  };
  const quote = (setting: string): string => setting.split('.').map(quoteIdentifier).join('.');
  const others = new Map(Object.entries(present));
  for (const [setting, value] of Object.entries(declared)) {
    const values = formatSettingArguments(setting, value);
    const isSet = others.has(setting) && formatSettingArguments(setting, others.get(setting)!) === values;
    // An application's own setting may hold a secret, so the text has no value.
    const step = {
      text: `set ${setting} ${where}`,
      path: [...path, setting],
      action: alter(`SET ${quote(setting)} = ${values}`),
    };
    plan.declare({ key: [...subject, 'setting', setting], value: values }, isSet ? [] : [step]);
    others.delete(setting);
  }
  for (const key of plan.listUndeclared(subject)) {
    const [, , item, setting = ''] = key;
    if (item !== 'setting') continue;
    const step = { text: `reset ${setting} ${where}`, path, action: alter(`RESET ${quote(setting)}`) };
    plan.retire(key, others.delete(setting) ? [step] : []);
  }
  if (others.size > 0)
    plan.notes.push(
      `The ${kind} ${showName(name)} has settings that are not declared: ${[...others.keys()].map(showName).join(', ')}.`,
    );
}
