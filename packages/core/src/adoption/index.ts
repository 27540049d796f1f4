export type { Finding } from './finding.ts';
export * from './found.ts';
export * from './judge.ts';
export * from './state.ts';
export * from './one-machine.ts';
