// The IPC messages between the consistency test and its application processes.

/** Asks an application process to run one statement in a session that starts from this token. */
export interface AppRequest {
  readonly id: number;
  readonly sql: string;
  readonly values: readonly number[];
  readonly token: string | null;
}

export interface AppResponse {
  readonly id: number;
  readonly rows: readonly Record<string, number>[];
  readonly error: { readonly code: string; readonly message: string } | null;
  /** The consistency token for the next request. */
  readonly token: string | null;
}

export function describeError(error: unknown): { readonly code: string; readonly message: string } {
  const { code = '', message } = error as Error & { code?: string };
  return { code, message };
}
