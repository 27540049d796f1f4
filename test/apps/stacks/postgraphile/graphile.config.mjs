// PostGraphile's configuration. The tenant comes from the URL, where a real application would verify a token.

import { makePgService } from 'postgraphile/adaptors/pg';
import { PostGraphileAmberPreset } from 'postgraphile/presets/amber';

export default {
  extends: [PostGraphileAmberPreset],
  pgServices: [makePgService({ connectionString: process.env.DATABASE_URL, schemas: ['public'] })],
  grafserv: { host: '127.0.0.1', port: Number(process.env.PORT) },
  grafast: {
    context: ({ node }) => ({
      pgSettings: { role: 'visitor', 'jwt.claims.tenant': node.req.url.split('tenant=')[1] },
    }),
  },
};
