// A blog on Spring's JdbcTemplate and transaction manager, HikariCP and pgJDBC. Every request is a transaction.

import { cpSync } from 'node:fs';
import { debianVersion, stackFile } from '../software.ts';
import type { Stack } from '../stack.ts';
import { openBlog } from './blog.ts';

const JARS = [
  ...['core', 'beans', 'transaction', 'jdbc'].map(name => `spring3-${name}`),
  'commons-logging',
  'HikariCP',
  'slf4j-api',
  'slf4j-nop',
  'postgresql',
];
const CLASS_PATH = ['.', ...JARS.map(name => `/usr/share/java/${name}.jar`)].join(':');
const JAVA = ['java', '-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC', '-cp', CLASS_PATH] as const;

export const spring: Stack = {
  name: 'spring',
  software: { debian: ['default-jdk-headless', 'libspring-jdbc-java', 'libhikaricp-java', 'libpostgresql-jdbc-java'] },
  describe: () =>
    `Spring ${debianVersion('libspring-jdbc-java')}, HikariCP ${debianVersion('libhikaricp-java')}, pgJDBC ${debianVersion('libpostgresql-jdbc-java')}`,

  async migrate(site) {
    cpSync(stackFile('spring'), site.directory, { recursive: true });
    await site.run({ argv: ['javac', '-cp', CLASS_PATH, 'Blog.java'] });
    await site.run({ argv: [...JAVA, 'Blog', 'migrate'] });
  },

  // By default, Nagle's algorithm delays each response of the JDK's HTTP server by about 40 ms.
  server: () => ({ argv: [...JAVA, '-Dsun.net.httpserver.nodelay=true', 'Blog', 'serve'] }),
  open: openBlog,
};
