// The services that a cloud would provide: a bucket, and the metrics API for the autoscaler.

import { readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:https';
import { join } from 'node:path';
import { CONTROL_ADDRESS, create, get, STATE_DIR, sh, untilPasses } from './kubectl.ts';

/** Starts SeaweedFS with the bucket `backups`, and writes s3.env. The server ends with the cluster. */
export async function startBucket(): Promise<void> {
  const endpoint = `AWS_ENDPOINT_URL=http://${CONTROL_ADDRESS}:8333`;
  const variables = ['AWS_ACCESS_KEY_ID=test', 'AWS_SECRET_ACCESS_KEY=test-secret', 'AWS_REGION=us-east-1', endpoint];
  writeFileSync(join(STATE_DIR, 's3.env'), variables.join('\n'));
  await sh(`mkdir -p s3; cd s3
    ${variables.join(' ')} setsid -f weed server -dir=. -ip=${CONTROL_ADDRESS} -master.telemetry=false -master.peers=none \
      -volume.max=100 -volume.minFreeSpace=0 -master.volumeSizeLimitMB=256 -filer.localSocket=filer.sock \
      -s3 -s3.localSocket=s3.sock -s3.port.iceberg=0 >../logs/s3.log 2>&1`);
  const shell = `timeout 20 weed shell -master=${CONTROL_ADDRESS}:9333`;
  await untilPasses(() =>
    sh(`${shell} <<<'s3.bucket.create -name backups' || true; ${shell} <<<s3.bucket.list | grep backups`),
  );
}

/** Serves the metrics API, which reports `cpu()` for each read replica and proxy. Returns a function that stops it. */
export async function serveMetrics(cpu: () => string): Promise<() => Promise<void>> {
  const [group, version, port] = ['metrics.k8s.io', 'v1beta1', 4443];
  const [cert, key] = ['api.crt', 'api.key'].map(name => readFileSync(join(STATE_DIR, name)));
  const server = createServer({ cert, key }, async ({ url = '' }, response) => {
    const isForProxies = url.includes('proxy');
    const names = isForProxies
      ? (await get('pods -l app.kubernetes.io/component=proxy', '.items[*].metadata.name')).split(' ')
      : ['db-replica-0', 'db-replica-1'];
    const items = names.map(name => ({
      metadata: { name, namespace: 'default' },
      timestamp: new Date().toISOString(),
      window: '1s',
      containers: [{ name: isForProxies ? 'proxy' : 'member', usage: { cpu: cpu() } }],
    }));
    const resources = [{ name: 'pods', namespaced: true, kind: 'PodMetrics', verbs: ['list'] }];
    const body = url.includes('/pods')
      ? { kind: 'PodMetricsList', apiVersion: `${group}/${version}`, items }
      : { kind: 'APIResourceList', apiVersion: 'v1', groupVersion: `${group}/${version}`, resources };
    response
      .writeHead(url.includes(group) ? 200 : 404, { 'content-type': 'application/json' })
      .end(JSON.stringify(body));
  }).listen(port);
  const spec = { type: 'ExternalName', externalName: 'localhost' };
  await create({ apiVersion: 'v1', kind: 'Service', metadata: { name: 'metrics' }, spec });
  const service = { name: 'metrics', namespace: 'default', port };
  await create({
    apiVersion: 'apiregistration.k8s.io/v1',
    kind: 'APIService',
    metadata: { name: `${version}.${group}` },
    spec: { group, version, service, insecureSkipTLSVerify: true, groupPriorityMinimum: 100, versionPriority: 100 },
  });
  return async () => {
    await sh(`kubectl delete apiservice ${version}.${group}`);
    server.close();
  };
}
