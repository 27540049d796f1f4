// Lists and stops clients. This entry point does not load the router, so the supervisor imports it too.

export type { ActivitySnapshot } from './collect.ts';
export { ActivityService } from './service.ts';
export type * from './sources.ts';
