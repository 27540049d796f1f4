// The exports for standby clusters, which replicate another cluster and accept no writes until they are promoted.

export {
  chooseSourceServer,
  findNewerSourcePosition,
  type ObservedSourceCluster,
  type ObservedSourceServer,
} from '../model/standby-source.ts';
export { describeDifferencesFromSource } from './configuration.ts';
export * from './demotion.ts';
export * from './promotion.ts';
export { getReplicaWalPosition } from './succession.ts';
