// The exports for standby clusters, which replicate another cluster and accept no writes until they are promoted.

export * from './promotion.ts';
export { chooseSource, forkBefore, type SeenSource, type SourceFacts } from './source.ts';
