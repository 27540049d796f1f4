// Lists the ends of the range of each timing and limit, from the table of settings.

import type { SettingDeclaration } from '@understudy/core/cluster';

export interface LimitCase {
  readonly key: string;
  /** The value as `config set` takes it. */
  readonly text: string;
  readonly value: number;
  /** True if the value applies only after a restart, so the case needs a cluster of its own. */
  readonly needsStart: boolean;
}

/** These numbers are no limits: they name a port or a version, or say how many servers there are. */
const NOT_LIMITS = /^(port|httpPort|memberPort|postgresMajor|replicas|acks)$/;

/** Includes 0 for each setting, and values that the cluster may refuse. */
export function listLimitCases(table: Readonly<Record<string, SettingDeclaration>>): readonly LimitCase[] {
  return Object.entries(table).flatMap(([key, { type, scope }]) => {
    const isByName = type === 'timeoutsByName' || type === 'countsByName';
    const range = isByName ? table[type === 'countsByName' ? 'proxy.poolSize' : 'proxy.queueTimeoutMs']!.type : type;
    const ends = typeof range === 'object' && 'min' in range ? [range.min, range.max] : [];
    if (type === 'size') ends.push(1, 2 ** 50);
    if (ends.length === 0 || NOT_LIMITS.test(key)) return [];
    return [...new Set([0, ...ends])].map(value => ({
      key,
      text: `${isByName ? '*=' : ''}${value}`,
      value,
      needsStart: scope.endsWith('Start'),
    }));
  });
}
