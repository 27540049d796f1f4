// The allowed directions of imports, between packages and between the folders of a package. `npm run lint` checks them.

const { statSync } = require('node:fs');

/** For each package, the other packages that it may import. */
const PACKAGES = {
  core: [],
  wire: [],
  os: ['core'],
  postgres: ['core', 'wire', 'os'],
  router: ['core', 'wire', 'os'],
  proxy: ['core', 'wire', 'os', 'router'],
  server: ['core', 'wire', 'os', 'postgres', 'router', 'proxy'],
  dashboard: ['core', 'server'],
};

/** For each folder, its subfolders from the highest layer to the lowest. A subfolder may import only later ones. */
const LAYERS = {
  'core/src': 'activity import archive wal failover recovery routing schemas sql cluster',
  'core/src/failover': 'checks standby primary operations election replication model',
  'core/src/sql': 'classify catalog transaction fingerprint rewrite statement builtins syntax',
  'router/src': 'session recovery frontend state lanes catalog freshness topology requests pool backend stats',
  'server/src':
    'testing cli node kubernetes operations provision machine settings status cluster-dir tour api agent proxy archive store certificates log',
  'server/src/agent': 'actions maintenance monitoring state',
  'server/src/cli': 'program commands up doctor sql client options output context',
  'postgres/src': 'import inspection rewind datadir instance script config formats client install',
};

// A rule for a folder that has moved would match no file, and pass.
const folders = Object.entries(LAYERS).flatMap(([parent, list]) => list.split(' ').map(name => `${parent}/${name}`));
for (const folder of [...Object.keys(PACKAGES), ...folders]) statSync(`${__dirname}/packages/${folder}`);

const forbid = (name, from, to) => ({ name, severity: 'error', from: { path: from }, to });

const packageRules = Object.entries(PACKAGES).map(([name, allowed]) =>
  forbid(`${name}-imports`, `^packages/${name}/src/`, {
    path: '^packages/',
    pathNot: `^packages/(${[name, ...allowed].join('|')})/`,
  }),
);

/** Other packages import these only by name, and so reach only the `exports` of their package.json. */
const entryPointRules = ['os', 'postgres', 'router', 'proxy'].map(name =>
  forbid(`${name}-is-imported-through-its-entry-points`, `^packages/(?!${name}/)[^/]+/src/`, {
    path: `^packages/${name}/`,
    dependencyTypes: ['local'],
  }),
);

const layerRules = Object.entries(LAYERS).flatMap(([parent, list]) => {
  const layers = list.split(' ');
  return layers.slice(1).map((layer, index) =>
    forbid(`${parent}/${layer}-imports-only-lower-layers`, `^packages/${parent}/${layer}/`, {
      path: `^packages/${parent}/(${layers.slice(0, index + 1).join('|')})/`,
    }),
  );
});

module.exports = {
  forbidden: [
    forbid('no-circular', '^packages/[^/]+/src/', { circular: true }),
    ...packageRules,
    ...entryPointRules,
    ...layerRules,
    forbid('core-has-no-node-modules', '^packages/core/src/', { dependencyTypes: ['core'] }),
    forbid('core-depends-on-zod-only', '^packages/core/src/', { path: 'node_modules', pathNot: 'node_modules/zod/' }),
    // Under root, node:fs would follow the links that PostgreSQL's account has planted (os/src/root/confine.ts).
    forbid('files-are-accessed-through-os/fs', '^packages/(?!os/src/(root/|fs[.]ts|account[.]ts))[^/]+/src/', {
      path: '^(node:)?fs(/promises)?$',
    }),
    // `npm test` runs every unit test, and must stay short.
    forbid('unit-tests-start-no-servers', '^packages/[^/]+/test/(?!integration/)', {
      path: '^test/support/(cluster|unmanaged-cluster|(postgres|proxy|etcd)-fixture)[.]ts',
    }),
    forbid('wire-does-no-io', '^packages/wire/src/', { path: '^(net|tls|http|https|dgram|fs|child_process)$' }),
    forbid('dashboard-imports-only-api-types', '^packages/dashboard/src/', {
      path: '^packages/server/',
      pathNot: '^packages/server/src/api/types',
    }),
    // The agent and the proxy are separate processes, which share state only through the store.
    forbid('agent-and-proxy-are-independent', '^packages/server/src/(agent|api|tour)/', {
      path: '^packages/(server/src/)?proxy/',
    }),
    forbid('api-does-not-import-agent', '^packages/server/src/(api|tour)/', {
      path: '^packages/server/src/agent/',
    }),
    // A worker runs the whole proxy. The proxy's parts see only the state that workers share.
    forbid('proxy-parts-do-not-import-the-server', '^packages/proxy/src/(auth|admin)/', {
      path: '^packages/proxy/src/(proxy-server|client|workers/(?!worker-context|shared-count))',
    }),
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
