// The IPC messages between a test process and the guardian of its cluster.

export interface GuardianRequest {
  /** The contents of understudy.yaml. */
  readonly settings: Readonly<Record<string, unknown>>;
}

export type GuardianReply =
  | { readonly kind: 'started'; readonly directory: string; readonly apiUrl: string; readonly token: string }
  | { readonly kind: 'failed'; readonly code: string; readonly message: string };
