// Generates the OpenAPI document that GET /openapi.json serves.

import * as z from 'zod';
import { accessChangeSchema } from './access.ts';
import { reconnectSchema, stopActivitySchema } from './activity.ts';
import { applySchema } from './declarations.ts';
import { addExtensionSchema } from './extensions.ts';
import { HEALTH_CHECKS } from './health.ts';
import { API_OPERATIONS } from './operations.ts';
import { PLANNABLE_OPERATIONS } from './request-schemas.ts';
import responseSchemas from './response-schemas.json' with { type: 'json' };
import { settingsChangeSchema } from './settings.ts';
import { testActionSchema } from './testing.ts';
import type { ApiResponses } from './types.ts';

type Json = Readonly<Record<string, unknown>>;

/** Builds the OpenAPI 3.1 document from the schemas that validate requests and from the types of responses. */
export function buildOpenApiDocument(version: string): Json {
  return {
    openapi: '3.1.0',
    info: {
      title: 'Understudy',
      version,
      description: 'Health checks, status and operations of one primary–replica PostgreSQL cluster.',
      license: { name: 'MIT', identifier: 'MIT' },
    },
    paths: { ...healthPaths(), ...readOnlyPaths(), ...operationPaths() },
    components: {
      schemas: responseSchemas,
      securitySchemes: {
        token: {
          type: 'http',
          scheme: 'bearer',
          description: 'The token of the data directory (run/supervisor.json).',
        },
      },
    },
  };
}

function jsonSchema(schema: z.ZodType): Json {
  const { $schema: _, ...rest } = z.toJSONSchema(schema, { io: 'input' });
  return rest;
}

function jsonResponse(name: keyof ApiResponses, description: string): Json {
  return { description, content: { 'application/json': { schema: { $ref: `#/components/schemas/${name}` } } } };
}

function textResponse(type: string, description: string): Json {
  return { description, content: { [type]: { schema: { type: 'string' } } } };
}

function queryParameter(name: string, description: string, schema: Json = { type: 'string' }): Json {
  return { name, in: 'query', required: false, description, schema };
}

const ERROR_RESPONSE = jsonResponse('Error', 'Refused or failed; the body says why and what to do.');

function listResponses(name: keyof ApiResponses, description: string): Json {
  return { 200: jsonResponse(name, description), default: ERROR_RESPONSE };
}

function healthPaths(): Json {
  const parameters = [
    queryParameter('lag', 'Replicas further behind than this do not count: bytes, or a size such as 10MB.'),
    queryParameter('member', 'Ask about this member instead of the cluster.'),
  ];
  const responses = {
    200: jsonResponse('Health', 'Yes.'),
    503: jsonResponse('Health', 'No.'),
    default: ERROR_RESPONSE,
  };
  const get = (path: string, extra: readonly Json[]): [string, Json] => [
    path,
    {
      get: {
        summary: HEALTH_SUMMARIES[HEALTH_CHECKS[path.slice(path.lastIndexOf('/') + 1) as keyof typeof HEALTH_CHECKS]],
        parameters: extra,
        responses,
      },
    },
  ];
  const id = { name: 'id', in: 'path', required: true, schema: { type: 'string' } };
  const names = Object.keys(HEALTH_CHECKS);
  return Object.fromEntries([
    ...names.map(name => get(`/${name}`, parameters)),
    ...names.map(name => get(`/members/{id}/${name}`, [id, ...parameters.slice(0, 1)])),
  ]);
}

const HEALTH_SUMMARIES: Readonly<Record<(typeof HEALTH_CHECKS)[keyof typeof HEALTH_CHECKS], string>> = {
  primary: 'Is there an open primary?',
  leader: 'Is there an open primary, or a running standby leader?',
  replica: 'Is there a running replica, within the lag?',
  'read-only': 'Is there a member that answers reads?',
  synchronous: 'Is there a replica whose acknowledgement counts?',
  'read-only-sync': 'Is there an open primary, or a replica whose acknowledgement counts?',
  asynchronous: 'Is there a replica whose acknowledgement does not count?',
  'standby-leader': 'Is there a running standby leader, that of a standby cluster?',
  health: 'Does PostgreSQL run?',
  'caught-up': 'Is the member an open primary, or a replica with all its duties, so that another member may stop?',
  readiness: 'Is there an open primary or a replica within the lag?',
  liveness: 'Does the supervisor answer?',
  router: 'Do all running routers respond?',
};

function readOnlyPaths(): Json {
  const token = [{ token: [] }];
  const get = (summary: string, successResponse: Json, parameters: readonly Json[] = [], extra: Json = {}): Json => ({
    get: { summary, parameters, responses: { 200: successResponse, default: ERROR_RESPONSE }, ...extra },
  });
  const integer = { type: 'integer', minimum: 0 };
  const events = {
    description: 'JSON, or server-sent events without end where the client accepts text/event-stream.',
    content: {
      'application/json': { schema: { $ref: '#/components/schemas/Events' } },
      'text/event-stream': { schema: { type: 'string' } },
    },
  };
  return {
    '/status': get(
      'The whole state of the cluster. With the token, it includes example statements.',
      jsonResponse('Status', 'The status document.'),
    ),
    '/events': get('What has happened, newest last.', events, [
      queryParameter('after', 'Only events with a greater number; Last-Event-ID does the same.', integer),
      queryParameter('limit', 'At most so many, the newest.', integer),
    ]),
    '/samples': get(
      'Lag and traffic over the last five minutes, one sample a second.',
      jsonResponse('Samples', 'Oldest first.'),
    ),
    '/load': get(
      'How full, how busy and how old everything is, with what somebody should look after. Asks the servers.',
      jsonResponse('Load', 'The load.'),
    ),
    '/history': get('How each term came to be.', jsonResponse('History', 'The last terms.')),
    '/plan': get(
      'What an operation would do now. Touches nothing. Needs the token, unless httpReads is open and the kind is neither demote nor rollback-upgrade.',
      jsonResponse('Plan', 'The plan.'),
      [
        {
          ...queryParameter('kind', 'The operation.', { enum: PLANNABLE_OPERATIONS }),
          required: true,
        },
        queryParameter('member', 'The member that is meant.'),
        queryParameter('acceptDataLoss', 'For switchover, failover, promote and demote.', { enum: ['true', 'false'] }),
        queryParameter('ignoreArchive', 'For failover and promote.', { enum: ['true', 'false'] }),
        queryParameter('to', 'For move: the member that takes the place.'),
        queryParameter('all', 'For restart: every server.', { enum: ['true', 'false'] }),
        queryParameter('applyDelayMs', 'For add-replica: a delayed one.', integer),
        queryParameter('follows', 'For add-replica: the member that it streams from.'),
      ],
    ),
    '/statements': get(
      'What the router routes now: samples as server-sent events, without literals.',
      textResponse(
        'text/event-stream',
        'One message a sample: {atMs, seen, statements: [{text, kind, member, reason, waitMs, runMs, endedAtMs}]}.',
      ),
      [],
      { security: token },
    ),
    '/statement-statistics': get(
      'pg_stat_statements, added up over all members.',
      jsonResponse('StatementStatistics', 'The statements, the largest first.'),
      [
        queryParameter('order', 'The column to sort by.', { enum: ['totalMs', 'calls', 'meanMs'] }),
        queryParameter('limit', 'How many statements.', integer),
        queryParameter('role', 'Only the statements of this role.', { type: 'string' }),
        queryParameter('database', 'Only the statements in this database.', { type: 'string' }),
      ],
      { security: token },
    ),
    '/index-statistics': get(
      'The scans and sizes of indexes, added up over all members.',
      jsonResponse('IndexStatistics', 'The indexes, the least used first.'),
      [queryParameter('database', 'Only the indexes of this database.', { type: 'string' })],
      { security: token },
    ),
    '/metrics': get('Metrics for Prometheus.', textResponse('text/plain', "Prometheus' text format.")),
    '/url': get(
      'Where to connect, with the password.',
      jsonResponse('Url', 'A connection URL.'),
      [queryParameter('role', 'Who to connect to.', { enum: ['router', 'primary', 'replica'], default: 'router' })],
      { security: token },
    ),
    '/openapi.json': get('This document.', {
      description: 'OpenAPI 3.1.',
      content: { 'application/json': { schema: { type: 'object' } } },
    }),
  };
}

function operationPaths(): Json {
  const security = [{ token: [] }];
  const id = { name: 'id', in: 'path', required: true, schema: { type: 'string' } };
  const paths = API_OPERATIONS.map(({ method, path, summary, bodySchema }) => {
    const operation = {
      summary,
      security,
      requestBody: { required: false, content: { 'application/json': { schema: jsonSchema(bodySchema) } } },
      responses: {
        [path === '/replicas' ? 201 : 200]: jsonResponse('OperationResult', 'Done.'),
        default: ERROR_RESPONSE,
      },
      ...(path.endsWith('/:id') ? { parameters: [id] } : {}),
    };
    return [path.replace(':id', '{id}'), { [method]: operation }];
  });
  const read = (summary: string, ...response: Parameters<typeof jsonResponse>) => ({
    summary,
    security,
    responses: listResponses(...response),
  });
  const change = (summary: string, body: z.ZodType) => ({
    ...read(summary, 'OperationResult', 'Done.'),
    requestBody: { required: true, content: { 'application/json': { schema: jsonSchema(body) } } },
  });
  return {
    ...Object.fromEntries(paths),
    '/settings': {
      get: read("The cluster's PostgreSQL settings, and the values on each member.", 'Settings', 'The settings.'),
      post: change('Change PostgreSQL settings on all members.', settingsChangeSchema),
    },
    '/activity': {
      get: read(
        'The clients of all routers and servers. The query takes `limit`, and the filters of POST except `ids`.',
        'Activity',
        'The clients, and their counts by application and address.',
      ),
      post: {
        ...change('Cancel the statements of the matching clients, or terminate those clients.', stopActivitySchema),
        responses: listResponses('StoppedClients', 'The clients, and how many have ended.'),
      },
    },
    '/reconnect': {
      post: change('Replace the pooled backends of one database, or of all, on every proxy.', reconnectSchema),
    },
    '/notify/test': { post: read('Send a test message to `notify.url`.', 'OperationResult', 'It was delivered.') },
    '/extensions': {
      post: change('Install, preload and create an extension.', addExtensionSchema),
    },
    '/apply': {
      post: {
        ...change("Make the roles, databases, privileges and access rules match a file's declarations.", applySchema),
        responses: listResponses('Apply', 'The changes. The work is complete only if `remaining` is empty.'),
      },
    },
    '/access': {
      get: read("The cluster's access rules.", 'Access', 'The rules, or null if there are none.'),
      post: change('Replace the access rules of all routers and members.', accessChangeSchema),
    },
    '/test': {
      post: change("Inject a fault, or save or restore a snapshot of the application's database.", testActionSchema),
    },
    '/tour': {
      get: { summary: 'The guided tour as far as it has come.', responses: listResponses('Tour', 'The tour.') },
      post: read('Begin the tour: a small blog works.', 'Tour', 'It is on.'),
      delete: read('End the tour and remove what it made.', 'Tour', 'It is off.'),
    },
    '/tour/chapters/{id}': {
      post: {
        summary: 'Play a chapter to its end.',
        security,
        parameters: [id],
        responses: listResponses('TourChapter', 'The chapter with what was found.'),
      },
    },
  };
}
