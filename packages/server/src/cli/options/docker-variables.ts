// Translates the POSTGRES_* variables of Docker's postgres image into Understudy's own.

import { resolve } from 'node:path';
import { readReferencedFile } from '../../settings/file.ts';
import type { CommandContext } from '../context/command-context.ts';

const OWN_NAMES = {
  POSTGRES_USER: 'UNDERSTUDY_USER',
  POSTGRES_PASSWORD: 'UNDERSTUDY_PASSWORD',
  POSTGRES_DB: 'UNDERSTUDY_DATABASE',
} as const;

/** The image's variables that have no effect here. */
export const IGNORED_DOCKER_VARIABLES: readonly string[] = [
  'POSTGRES_HOST_AUTH_METHOD',
  'POSTGRES_INITDB_ARGS',
  'POSTGRES_INITDB_WALDIR',
];

/** Understudy's own variables take precedence. NAME_FILE names a file with the value. Throws `bad-config`. */
export async function withDockerVariables({
  env,
  cwd,
}: Pick<CommandContext, 'env' | 'cwd'>): Promise<CommandContext['env']> {
  const readValue = async (name: string): Promise<string | undefined> => {
    const file = env[`${name}_FILE`];
    return env[name] || (file ? (await readReferencedFile(resolve(cwd, file))).replace(/[\r\n]+$/, '') : undefined);
  };
  const result = { ...env };
  for (const [name, ownName] of Object.entries(OWN_NAMES)) result[ownName] ||= await readValue(name);
  return result;
}
