// Scenarios that set each setting on which a route depends at each level: session, role, database and cluster.

import type { RoutingSettingName } from '@understudy/sql';
import { parseScenario, type Scenario } from './scenario.ts';

/** For each setting, the values that change a route. The type requires an entry for a new setting. */
const VALUES: Readonly<Record<RoutingSettingName, readonly string[]>> = {
  default_transaction_isolation: ['repeatable read', 'serializable'],
  synchronous_commit: ['off'],
  default_transaction_read_only: ['on'],
  statement_timeout: ['1min'],
  transaction_timeout: ['1min'],
  lock_timeout: ['1min'],
  client_min_messages: ['log'],
  search_path: ['public'],
};

/** The steps that give a session the value. The role is new, so that the router has no pool for it yet. */
const LOGINS: Readonly<Record<string, (name: string, value: string) => string>> = {
  session: (name, value) => `a connect r§\na Q set ${name} = '${value}'`,
  role: (name, value) => `setup alter role r§ set ${name} = '${value}'\na connect r§`,
  database: (name, value) => `- default database ${name} ${value}\na connect r§`,
  cluster: (name, value) => `- default cluster ${name} ${value}\na connect r§`,
};

const WRITE = '- past begin read write; insert into later§ values (1); commit';

/** Transactions during which the replicas fall behind. */
const STEPS = `a Q select count(*) from first§
a Q begin read only
a Q select count(*) from first§
- hold
${WRITE}
a Q select count(*) from later§
a Q commit
- release
a Q begin
a Q select count(*) from later§
${WRITE}
a Q select count(*) from later§
a Q insert into first§ values (1)
a Q commit`;

export const SETTING_LEVEL_SCENARIOS: readonly { readonly name: string; readonly scenario: Scenario }[] =
  Object.entries(VALUES).flatMap(([setting, values]) =>
    values.flatMap(value =>
      Object.entries(LOGINS).map(([level, logIn]) => ({
        name: `${setting} = ${value} for the ${level}`,
        scenario: {
          ...parseScenario(`setup create table first§(i int); create table later§(i int)
setup set local scram_iterations = 1; create role r§ login password 'twin'; grant all on first§, later§ to r§
${logIn(setting, value)}
${STEPS}`),
          isExact: true,
        },
      })),
    ),
  );
