import type { RouterTable } from '@understudy/core/sql';
import type { LocalResult } from './local-answer.ts';
import type { Databases } from '../statements/databases.ts';
import type { Freshness } from '../freshness/freshness.ts';
import type { Greetings } from './greetings.ts';
import type { ClusterWatch } from '../topology/hold.ts';
import type { Lanes } from '../lanes/lanes.ts';
import type { RouterOptions } from '../options.ts';
import type { Pools } from '../servers/pools.ts';
import type { RouterEvent } from '../topology/ports.ts';
import type { StatementWatch } from '../telling/statement-watch.ts';
import type { StatsCounter } from '../telling/stats.ts';

/** Answers to `SHOW understudy.clients` and the like, which only the door can give. */
export interface Tables {
  show(table: RouterTable): LocalResult | Promise<LocalResult>;
}

/** What one router tells others that work beside it in the same process group. */
export type RouterNews =
  /** The database's definition has changed: what was prepared, and what is known of it, may not hold. */
  | { readonly kind: 'definition-changed'; readonly database: string }
  /** A transaction was prepared for two phases: any client may commit it, and with it the definitions that it has changed. */
  | { readonly kind: 'prepared'; readonly name: string; readonly hasRedefined: boolean }
  /** A statement is about to run for which nobody else may be connected to its database. */
  | { readonly kind: 'close-idle' };

/** What the sessions of one router share. */
export interface SessionContext {
  readonly options: RouterOptions;
  readonly watch: ClusterWatch;
  readonly freshness: Freshness;
  readonly stats: StatsCounter;
  readonly statements: StatementWatch;
  readonly tables: Tables;
  readonly onEvent: (event: RouterEvent) => void;
  /** Statements are classified per database: functions differ. */
  readonly databases: Databases;
  readonly pools: Pools;
  readonly lanes: Lanes;
  readonly greetings: Greetings;
  readonly longReads: {
    /** Has reads on replicas hold their tables on the primary, too, before these are changed; null: there are none. */
    hold(): Promise<void> | null;
  };
  /** Routers that serve the same clients beside this one. */
  readonly peers: { tell(news: RouterNews): void };
}
