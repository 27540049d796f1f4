// The exports for standby clusters, which replicate another cluster and accept no writes until they are promoted.

export * from './promotion.ts';
export { chooseSourceServer, findForkPoint, type ObservedSourceServer, type ObservedSourceCluster } from './source.ts';
