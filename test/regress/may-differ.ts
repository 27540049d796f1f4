// The known differences in PostgreSQL's regression suite when it runs through the router.

/** The tests whose output may differ through the router, each with the reason. */
export const MAY_DIFFER: ReadonlyMap<string, string> = new Map([
  [
    'stats',
    'counts the sessions of a database: clients share server connections, so a new client is no new session there',
  ],
  [
    'temp',
    'asks whether its transaction has made the schema of temporary objects: an earlier client of the connection has made it already',
  ],
]);
