// The IPC messages between a test process and the guardian of its cluster.

export interface GuardianRequest {
  /** The contents of understudy.yaml. */
  readonly settings: Readonly<Record<string, unknown>>;
  /** The supervisor's working directory and environment. */
  readonly cwd: string;
  readonly env: Readonly<Record<string, string | undefined>>;
}

/** The guardian first sends `created`, and then answers a request with `started`. Either step can end in `failed`. */
export type GuardianReply =
  | { readonly kind: 'created'; readonly parent: string; readonly directory: string }
  | { readonly kind: 'started'; readonly url: string; readonly apiUrl: string; readonly token: string }
  | { readonly kind: 'failed'; readonly code: string; readonly message: string };
