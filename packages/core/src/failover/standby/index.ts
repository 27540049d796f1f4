// The exports for standby clusters, which replicate another cluster and accept no writes until they are promoted.

export {
  chooseSourceServer,
  findForkPoint,
  type ObservedSourceCluster,
  type ObservedSourceServer,
} from '../model/standby-source.ts';
export * from './promotion.ts';
