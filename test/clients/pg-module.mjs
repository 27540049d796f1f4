// The module that the drivers use as `pg`. It is pg itself, which connects through the router, or the in-process client
// if UNDERSTUDY_SERVERS lists servers.

import understudy, { defineCluster } from '@understudy/client';
import pg from 'pg';

const servers = process.env.UNDERSTUDY_SERVERS;
// Test machines can be slow. The long `freshWaitMs` keeps that from changing the server that a read goes to.
const api = process.env.UNDERSTUDY_API?.split(',');
if (servers) defineCluster({ servers: servers.split(','), freshWaitMs: 1_000, ...(api && { api }) });

export default servers ? understudy : pg;
