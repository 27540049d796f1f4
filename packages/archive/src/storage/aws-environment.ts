// Reads the region and the proxy as the AWS CLI does, where the SDK and Node.js would differ from it.

import type { S3Address } from '@understudy/core/cluster';
import { loadConfig, NODE_REGION_CONFIG_FILE_OPTIONS, NODE_REGION_CONFIG_OPTIONS } from './aws-sdk.ts';

/** Amazon redirects from this region to the right one, and most other stores accept it. */
const DEFAULT_REGION = 'us-east-1';

/** Returns a function that finds the region in the address, the environment, the profile or the EC2 instance. */
export function createRegionProvider({ region, endpoint }: S3Address): () => Promise<string> {
  const findInstanceRegion = NODE_REGION_CONFIG_OPTIONS.default as () => Promise<string>;
  return loadConfig(
    {
      ...NODE_REGION_CONFIG_OPTIONS,
      environmentVariableSelector: env => region || env['AWS_REGION'] || env['AWS_DEFAULT_REGION'] || undefined,
      // The instance's region says nothing about another store.
      default: endpoint === null ? () => findInstanceRegion().catch(() => DEFAULT_REGION) : DEFAULT_REGION,
    },
    NODE_REGION_CONFIG_FILE_OPTIONS,
  );
}

/**
 * Returns the `proxyEnv` of an HTTP agent. Node.js alone would ignore a proxy without a scheme, and would exempt the
 * subdomains of a name in NO_PROXY only if that name begins with a dot.
 */
export function toProxyEnv(env: NodeJS.ProcessEnv): NodeJS.ProcessEnv {
  const read = (name: string): string => env[name.toLowerCase()] || env[name] || '';
  const withScheme = (proxy: string): string => (proxy === '' || proxy.includes('://') ? proxy : `http://${proxy}`);
  return {
    HTTP_PROXY: withScheme(read('HTTP_PROXY')),
    HTTPS_PROXY: withScheme(read('HTTPS_PROXY')),
    NO_PROXY: read('NO_PROXY').replaceAll(/[^\s,]+/g, '$&,.$&'),
  };
}
