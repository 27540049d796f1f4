// The layering of the house: an arrow may only point down this list:
//   dashboard -> server (types of the API only) ; server, client -> router -> wire, core
/** The rooms of the router, the highest first: each may use those below it. */
const ROOMS = ['session', 'lanes', 'units', 'statements', 'freshness', 'topology', 'servers', 'telling'];

const server = (...parts) => `^packages/server/src/(${parts.join('|')})/`;

/** A part of the server may not reach up to these. */
const below = (part, ...above) => ({
  name: `server-${part}-points-down`,
  severity: 'error',
  from: { path: server(part) },
  to: { path: server(...above) },
});

module.exports = {
  forbidden: [
    { name: 'no-circular', severity: 'error', from: { path: '^packages/[^/]+/src/' }, to: { circular: true } },
    {
      name: 'core-is-pure',
      severity: 'error',
      comment: 'core has no node:* import and no effects',
      from: { path: '^packages/core/src/' },
      to: { dependencyTypes: ['core'] },
    },
    {
      name: 'core-stands-alone',
      severity: 'error',
      from: { path: '^packages/core/src/' },
      to: { path: '^packages/(wire|router|client|server|dashboard)/' },
    },
    {
      name: 'core-depends-on-zod-only',
      severity: 'error',
      from: { path: '^packages/core/src/' },
      to: { path: 'node_modules', pathNot: 'node_modules/zod/' },
    },
    {
      name: 'wire-is-bytes-only',
      severity: 'error',
      comment: 'no sockets in wire',
      from: { path: '^packages/wire/src/' },
      to: {
        path: ['^packages/(core|router|client|server|dashboard)/', '^(net|tls|http|https|dgram|fs|child_process)$'],
      },
    },
    {
      name: 'client-is-a-door',
      severity: 'error',
      comment: 'it has the router behind it, and knows nothing of the other door',
      from: { path: '^packages/client/src/' },
      to: { path: '^packages/(server|dashboard)/' },
    },
    {
      name: 'dashboard-knows-only-the-api-types',
      severity: 'error',
      from: { path: '^packages/dashboard/src/' },
      to: { path: '^packages/(server|client|wire)/', pathNot: '^packages/server/src/api/types' },
    },
    {
      name: 'router-stands-below-its-doors',
      severity: 'error',
      from: { path: '^packages/router/src/' },
      to: { path: '^packages/(server|client|dashboard)/' },
    },
    ...ROOMS.slice(1).map((room, i) => ({
      name: `router-${room}-points-down`,
      severity: 'error',
      from: { path: `^packages/router/src/${room}/` },
      to: { path: `^packages/router/src/(${ROOMS.slice(0, i + 1).join('|')})/` },
    })),
    below('certificates', 'cli', 'api', 'proxy', 'agent', 'postgres', 'store', 'supervisor', 'service'),
    below('store', 'cli', 'api', 'proxy', 'agent', 'postgres', 'supervisor', 'service'),
    below('postgres', 'cli', 'api', 'proxy', 'agent', 'store', 'supervisor', 'service'),
    below('agent', 'cli', 'api', 'proxy', 'supervisor', 'service'),
    below('proxy', 'cli', 'api', 'agent', 'supervisor', 'service'),
    {
      name: 'proxy-rooms-point-down',
      severity: 'error',
      comment: 'The workers run the whole proxy; the other rooms know nothing of them but what they share.',
      from: { path: '^packages/server/src/proxy/(door|telling|topology)/' },
      to: { path: '^packages/server/src/proxy/(main|proxy-server|clients|workers/(?!place|shared-counts))' },
    },
    below('api', 'cli', 'proxy', 'agent', 'supervisor', 'service', 'tour'),
    below('tour', 'cli', 'proxy', 'agent', 'supervisor', 'service'),
    below('telemetry', 'cli', 'proxy', 'agent', 'supervisor', 'service', 'store', 'postgres'),
    below('log', 'cli', 'api', 'proxy', 'agent', 'supervisor', 'service', 'store', 'postgres', 'telemetry'),
    below('supervisor', 'cli', 'service'),
    below('service', 'cli', 'machine'),
    below('machine', 'cli', 'api', 'proxy', 'agent', 'supervisor', 'service'),
  ],
  options: {
    doNotFollow: { path: 'node_modules' },
    // Its swc parser is never told of JSX; what views may import is checked by
    // packages/dashboard/test/layering.test.ts.
    exclude: { path: ['(^|/)dist/', '[.]tsx$'] },
    parser: 'swc',
    tsPreCompilationDeps: true,
    enhancedResolveOptions: {
      exportsFields: ['exports'],
      conditionNames: ['source', 'import', 'node', 'default'],
      extensions: ['.ts', '.tsx', '.js', '.mjs'],
    },
  },
};
