import type { Settings } from '@understudy/core/cluster';
import type { PostgresProvider } from '../postgres/provider.ts';
import type { writeMarker } from '../supervisor/directory.ts';

/** Builds the marker for the directory of a member of a multi-machine cluster. */
export function createMemberMarker(settings: Settings, provider: PostgresProvider): Parameters<typeof writeMarker>[1] {
  return {
    schema: 1,
    cluster: settings.cluster,
    createdAtMs: Date.now(),
    provider: provider.kind,
    major: provider.version.major,
    port: settings.memberPort,
    httpPort: settings.httpPort,
  };
}
