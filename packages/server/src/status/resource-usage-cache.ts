// Collects the measurements used for warnings and metrics: server load, disk space, certificate expiry and the health
// of etcd.

import { X509Certificate } from 'node:crypto';
import { basename } from 'node:path';
import type { MemberId } from '@understudy/core/cluster';
import { readFile, statfs } from '@understudy/os/fs';
import type { Endpoint } from '@understudy/postgres/client';
import { readServerStatistics, type ServerStatistics } from '@understudy/postgres/instance';
import type { EtcdNodeStatus } from '@understudy/store/etcd';
import type { CertificateExpiry, ClusterResourceUsage } from '../api/facade.ts';

/** Requests within this time share one measurement, because computing the size of a database reads from disk. */
const CACHE_TTL_MS = 10_000;

/** Functions that inspect the cluster's certificates and etcd nodes. */
export interface InfrastructureProbes {
  /** Returns the paths of the certificates that this machine presents or trusts. The files need not exist. */
  readonly certificates: () => readonly string[];
  /** Returns the status of the etcd nodes; empty if the store is a file. */
  readonly etcd: () => Promise<readonly EtcdNodeStatus[]>;
}

interface ResourceUsageCacheDeps extends InfrastructureProbes {
  /** Returns the running members with their superuser endpoints. */
  readonly servers: () => readonly (readonly [MemberId, Endpoint])[];
  /** Major version of PostgreSQL. */
  readonly major: number;
  /** The directory whose file system is measured. */
  readonly directory: string;
}

/** Measures the cluster's resource usage on demand, and caches the result briefly. */
export class ResourceUsageCache {
  readonly #deps: ResourceUsageCacheDeps;
  #cached: { readonly atMs: number; readonly load: Promise<ClusterResourceUsage> } | null = null;

  constructor(deps: ResourceUsageCacheDeps) {
    this.#deps = deps;
  }

  /**
   * Returns the cached measurement, or takes a new one if the cache has expired. Servers that do not respond are
   * omitted.
   */
  read(nowMs: number): Promise<ClusterResourceUsage> {
    if (this.#cached === null || nowMs - this.#cached.atMs > CACHE_TTL_MS)
      this.#cached = { atMs: nowMs, load: this.#measure() };
    return this.#cached.load;
  }

  async #measure(): Promise<ClusterResourceUsage> {
    const { servers, major, directory, certificates } = this.#deps;
    const queries = servers().map(async ([id, endpoint]): Promise<readonly [MemberId, ServerStatistics] | null> => {
      const statistics = await readServerStatistics(endpoint, major).catch(() => null);
      return statistics === null ? null : [id, statistics];
    });
    const [members, disk, etcd, expiries] = await Promise.all([
      Promise.all(queries),
      statfs(directory).catch(() => null),
      this.#deps.etcd(),
      Promise.all([...new Set(certificates())].map(readCertificateExpiry)),
    ]);
    return {
      members: new Map(members.filter(result => result !== null)),
      disk: disk === null ? null : { freeBytes: disk.bavail * disk.bsize, sizeBytes: disk.blocks * disk.bsize },
      certificates: expiries.filter(result => result !== null),
      etcd,
    };
  }
}

/**
 * Reads a certificate's expiry time. Returns null if the file is missing or is not a certificate. Such errors are
 * reported by the code that loads the certificate.
 */
async function readCertificateExpiry(path: string): Promise<CertificateExpiry | null> {
  try {
    return { file: basename(path), endsAtMs: Date.parse(new X509Certificate(await readFile(path)).validTo) };
  } catch {
    return null;
  }
}
