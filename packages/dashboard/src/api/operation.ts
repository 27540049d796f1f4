// The operations that the dashboard offers, and their mapping to HTTP requests.

/** An operation that the user can request from the dashboard. */
export type DashboardOperation =
  | { readonly kind: 'switchover'; readonly to: string }
  | { readonly kind: 'failover'; readonly acceptDataLoss: boolean }
  | { readonly kind: 'add-replica' }
  | { readonly kind: 'remove-replica'; readonly id: string }
  | { readonly kind: 'pause' }
  | { readonly kind: 'resume' };

/** A request to the HTTP API. */
export interface ApiRequest {
  readonly method: 'POST' | 'DELETE';
  readonly path: string;
  readonly body: Readonly<Record<string, unknown>>;
}

export function toApiRequest(operation: DashboardOperation): ApiRequest {
  switch (operation.kind) {
    case 'switchover':
      return { method: 'POST', path: 'switchover', body: { to: operation.to } };
    case 'failover':
      return { method: 'POST', path: 'failover', body: { acceptDataLoss: operation.acceptDataLoss } };
    case 'add-replica':
      return { method: 'POST', path: 'replicas', body: {} };
    case 'remove-replica':
      return { method: 'DELETE', path: `replicas/${encodeURIComponent(operation.id)}`, body: {} };
    case 'pause':
    case 'resume':
      return { method: 'POST', path: operation.kind, body: {} };
    default:
      return operation satisfies never;
  }
}

/** Returns the path of the dry run for an operation. */
export function toDryRunPath(operation: DashboardOperation): string {
  switch (operation.kind) {
    case 'switchover':
      return `plan?kind=switchover&member=${encodeURIComponent(operation.to)}`;
    case 'failover':
      return `plan?kind=failover&acceptDataLoss=${operation.acceptDataLoss}`;
    case 'remove-replica':
      return `plan?kind=remove-replica&member=${encodeURIComponent(operation.id)}`;
    case 'add-replica':
    case 'pause':
    case 'resume':
      return `plan?kind=${operation.kind}`;
    default:
      return operation satisfies never;
  }
}
