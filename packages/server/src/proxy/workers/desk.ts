// Handles the requests and notifications that a proxy worker receives from the other workers.

import type { Tables } from '../telling/tables.ts';
import type { Door } from '../door/admission.ts';
import type { Clients } from '../clients.ts';
import type { SessionContext } from '@understudy/router/session/session-context';
import type { Answer, Colleague, News, Question } from './place.ts';

/** Applies messages from other workers to this worker's clients, pools, caches and login throttle. */
export class Desk implements Colleague {
  readonly #clients: Clients;
  readonly #context: Pick<SessionContext, 'databases' | 'pools'>;
  readonly #tables: Tables;
  readonly #door: Door;

  constructor(clients: Clients, context: Pick<SessionContext, 'databases' | 'pools'>, tables: Tables, door: Door) {
    this.#clients = clients;
    this.#context = context;
    this.#tables = tables;
    this.#door = door;
  }

  async answer(question: Question): Promise<Answer> {
    switch (question.kind) {
      case 'table':
        return { kind: 'table', facts: this.#tables.facts(question.table) };
      case 'role':
        return { kind: 'role', clients: this.#clients.countOfRole(question.user) };
      case 'cancel':
        await this.#clients.cancelOwn(question.key);
        return { kind: 'cancel' };
      default:
        return question satisfies never;
    }
  }

  hear(news: News): void {
    switch (news.kind) {
      case 'definition-changed':
        this.#context.databases.definitionChanged(news.database);
        return;
      case 'prepared':
        this.#context.databases.notePrepared(news.name, news.hasRedefined);
        return;
      case 'close-idle':
        this.#context.pools.closeIdle();
        this.#context.databases.closeIdle();
        return;
      case 'login-failed':
        this.#door.noteFailureElsewhere(news.address, news.user);
        return;
      default:
        news satisfies never;
    }
  }
}
