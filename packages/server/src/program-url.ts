// Locates the entry points of Understudy's child processes and worker threads.

/**
 * The package and module of each program. A key also names the program's bundle, and must not change: a supervisor that
 * is still running an earlier version looks for that file.
 */
export const PROGRAMS: Readonly<Record<string, readonly [packageName: string, module: string]>> = {
  'cli/main': ['server', 'cli/main'],
  'agent/main': ['agent', 'main'],
  'archive/main': ['archive', 'main'],
  'proxy/main': ['server', 'proxy-process/main'],
  'proxy/workers/thread': ['server', 'proxy-process/workers/thread'],
  'testing/guardian': ['server', 'testing/guardian'],
};

/**
 * Returns the URL of a program such as `proxy/main`. The URL points to the same kind of file that this process runs
 * from: a bundled file (see build.mjs), a TypeScript source file, or a compiled module.
 */
export function programUrl(program: string): URL {
  const url = import.meta.url;
  if (url.includes('/dist/bundle/')) return new URL(`./${program.replaceAll('/', '-')}.js`, url);
  const [packageName, module] = PROGRAMS[program] ?? ['server', program];
  return new URL(`../../${packageName}/${url.endsWith('.ts') ? `src/${module}.ts` : `dist/${module}.js`}`, url);
}
