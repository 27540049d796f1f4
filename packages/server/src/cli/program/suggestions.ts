// Suggests a command in place of an unknown one.

import { findClosestName } from '@understudy/core/cluster';
import type { Command } from 'commander';

/** Our names for the commands of pg_ctl and patronictl. */
const EQUIVALENTS = new Map([
  ['start', 'up'],
  ['stop', 'down'],
  ['list', 'status, or cluster list'],
  ['topology', 'status'],
  ['reinit', 'replica rebuild'],
  ['query', 'psql'],
  ['edit-config', 'config set'],
  ['show-config', 'config get'],
]);

/** Returns the commands that an unknown first word may mean, or null. A guess never leads to `destroy`. */
export function suggestCommand({ commands }: Command, word: string): string | null {
  const groups = commands.filter(group => group.commands.some(command => command.name() === word));
  const suggestion =
    EQUIVALENTS.get(word) ||
    groups.map(group => `${group.name()} ${word}`).join(', or ') ||
    findClosestName(
      word,
      commands.map(command => command.name()),
    );
  return suggestion === 'destroy' ? null : suggestion;
}
