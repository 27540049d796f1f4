// The routers and servers from which the list of clients is built, and the requests that a router answers.

import type { ActivityAction, BackendHolder, ReportedClient } from '@understudy/core/activity';

/** A request for one worker of a proxy. Each is small, so that the worker serves its clients in between. */
export type ClientsRequest = { readonly workerIndex: number } & (
  | { readonly kind: 'list-backends' }
  /** Null stands for all databases. The response's `holders` are the backends that will be replaced. */
  | { readonly kind: 'replace-backends'; readonly database: string | null }
  /** `after` is 0, or the `next` of the previous response. */
  | { readonly kind: 'list-clients'; readonly after: number }
  | {
      readonly kind: 'stop-clients';
      readonly action: ActivityAction;
      /** A client is left alone if a tag that is given has changed. */
      readonly targets: readonly {
        readonly id: string;
        readonly stateTag?: string;
        readonly transactionTag?: string;
      }[];
    }
);

/** Has the optional fields that the request asks for. */
export interface ClientsResponse {
  readonly proxy: string;
  /** Identifies the worker, which several addresses may lead to. */
  readonly instance: string;
  readonly workerCount: number;
  readonly holders?: readonly BackendHolder[] | undefined;
  readonly clients?: readonly ReportedClient[] | undefined;
  /** Absent on the last page. */
  readonly next?: number | undefined;
  /** The IDs of the clients that were signalled. */
  readonly signalled?: readonly string[] | undefined;
}

export interface RouterSource {
  readonly name: string;
  /** Resolves to null if the worker does not answer. Settles within a few seconds. */
  ask(request: ClientsRequest): Promise<ClientsResponse | null>;
}

export interface ServerSource {
  readonly member: string;
  /** Resolves to the only value of the result, whose column is named `value`. Rejects after `timeoutMs`. */
  query(sql: string, timeoutMs: number): Promise<string | null>;
}

export interface ActivitySources {
  routers(): Promise<readonly RouterSource[]>;
  servers(): readonly ServerSource[];
}
