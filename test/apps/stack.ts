// The interface between the application suite and each stack, that is, an application with its framework and driver.

import type { HttpClient } from './http-client.ts';
import type { Software } from './software.ts';

export interface Stack {
  /** Selects the stack on the command line. */
  readonly name: string;
  readonly software: Software;
  /** Set if the application limits the revisions of an article, which would change the rows that an edit leaves. */
  readonly clearHistorySql?: string;
  /** For a stack that misses the targets: the least share of reads on replicas, and the most failed requests. */
  readonly limits?: { readonly replicaShare: number; readonly failuresPerFault: number } | undefined;
  /** Returns the stack's name in the table, with the installed versions. */
  describe(): string;
  /** Writes the configuration and runs the migrations. */
  migrate(site: Site): Promise<void>;
  /** Returns the command that serves HTTP on `site.httpPort`. It is started again for each database address. */
  server(site: Site): Command;
  /** Logs in to the running application, and creates whatever articles belong to, such as a project. */
  open(http: HttpClient): Promise<Application>;
}

/** One installation of a stack. Its programs get `database` in DATABASE_URL and in libpq's variables. */
export interface Site {
  /** An empty directory at first, and the working directory of the programs. */
  readonly directory: string;
  readonly httpPort: number;
  /** The role in this URL owns the database, and is not a superuser. */
  readonly database: URL;
  /** Runs a program to completion, and returns its standard output. Throws with all output if it fails. */
  run(command: Command): Promise<string>;
  /** Runs SQL in the application's database as a superuser. */
  runAsSuperuser(sql: string): Promise<void>;
}

export interface Command {
  readonly argv: readonly [string, ...string[]];
  readonly env?: NodeJS.ProcessEnv;
}

/** The thing that an application's users read and edit: a post, a wiki page, an issue. */
export interface Article {
  readonly id: string;
  readonly title: string;
  readonly text: string;
}

/** The requests of the workload. Each rejects if the application reports an error. */
export interface Application {
  /** Returns the new article's ID. */
  create(article: Omit<Article, 'id'>): Promise<string>;
  /** Stores the article's text. */
  update(article: Article): Promise<unknown>;
  /** Returns a response that contains the article's text. */
  show(article: Article): Promise<string>;
  /** Returns a list or search result that contains the article's title. */
  list(article: Article): Promise<string>;
}
