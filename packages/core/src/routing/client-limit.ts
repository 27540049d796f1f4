// Decides which logins a router admits at `proxy.maxClients`, and finds the application that has the most clients.

/** A role gets at most this many of the slots that the servers reserve for it. */
const MAX_RESERVED_SLOTS = 10;
const RESCUE_SLOTS = 8;
const RESCUE_SLOTS_FOR_PSQL = 2;
/** An application with this many clients on a worker gets no rescue slot there. */
const MAX_RESCUE_SIBLINGS = 3;

export interface AdmissionFacts {
  /** The clients of all workers. */
  readonly clients: number;
  readonly maxClients: number;
  /** The connections that the servers reserve for the role, such as `superuser_reserved_connections`. */
  readonly reservedSlots: number;
  readonly application: string;
  /** This worker's clients with the same role and application. */
  readonly siblings: number;
  /** This worker's clients that have a rescue slot. */
  readonly rescued: number;
}

/**
 * As in PostgreSQL, a privileged role has reserved slots. An application that leaks as such a role takes those too, so
 * each worker also has a few rescue slots for that role's other applications. The last of them are for psql, because a
 * leaking application may give each connection another name.
 */
export function decideAdmission(facts: AdmissionFacts): 'admit' | 'rescue' | 'refuse' {
  const { clients, maxClients, reservedSlots, application, siblings, rescued } = facts;
  if (clients < maxClients + Math.min(reservedSlots, MAX_RESERVED_SLOTS)) return 'admit';
  const slots = RESCUE_SLOTS - (application === 'psql' ? 0 : RESCUE_SLOTS_FOR_PSQL);
  return reservedSlots > 0 && siblings < MAX_RESCUE_SIBLINGS && rescued < slots ? 'rescue' : 'refuse';
}

/** The clients of a role, or those of them with one application name or host. `?` replaces unsafe parts of names. */
export interface ClientGroup {
  readonly role: string;
  readonly application?: string | undefined;
  readonly host?: string | undefined;
  readonly clients: number;
}

type ClientOrigin = Readonly<Record<'role' | 'application' | 'host', string>>;

const MAX_GROUPS = 5;
const MAX_NAME_LENGTH = 63;

/** Returns the largest roles, their largest applications, and the largest host of each. The groups overlap. */
export function groupClients(clients: readonly ClientOrigin[]): readonly ClientGroup[] {
  const withHost = (names: Omit<ClientGroup, 'clients'>, group: readonly ClientOrigin[]): ClientGroup[] => {
    const [host, ofHost] = listLargest(group, 'host')[0]!;
    return [
      { ...names, clients: group.length },
      { ...names, host, clients: ofHost.length },
    ];
  };
  return listLargest(clients, 'role').flatMap(([role, ofRole]) => [
    ...withHost({ role }, ofRole),
    ...listLargest(ofRole, 'application').flatMap(([application, group]) => withHost({ role, application }, group)),
  ]);
}

function listLargest(clients: readonly ClientOrigin[], field: keyof ClientOrigin): [string, ClientOrigin[]][] {
  const groups = new Map<string, ClientOrigin[]>();
  for (const client of clients) {
    const group = groups.get(client[field]);
    if (group) group.push(client);
    else groups.set(client[field], [client]);
  }
  return [...groups]
    .sort(([, a], [, b]) => b.length - a.length)
    .slice(0, MAX_GROUPS)
    .map(([name, group]) => [sanitizeName(name), group]);
}

/** Clients choose these names, which reach terminals and the commands that operators paste into a shell. */
function sanitizeName(name: string): string {
  const short = name.length > MAX_NAME_LENGTH ? `${name.slice(0, MAX_NAME_LENGTH - 1)}?` : name;
  return short.replaceAll(/^-|[^\p{L}\w .,:@/+=#()[\]-]/gu, '?');
}

/** A smaller application is not named, since the role's other clients may be a leak with many names. */
const MIN_APPLICATION_SHARE = 0.25;
const MIN_HOST_SHARE = 0.9;

/**
 * Sums the workers' results of {@link groupClients}. Returns the largest role, narrowed to an application and a host if
 * those stand out, or undefined if there are no clients.
 */
export function findLargestGroup(groups: readonly ClientGroup[]): ClientGroup | undefined {
  const sums = new Map<string, ClientGroup>();
  for (const group of groups) {
    const key = JSON.stringify([group.role, group.application, group.host]);
    sums.set(key, { ...group, clients: group.clients + (sums.get(key)?.clients ?? 0) });
  }
  const sorted = [...sums.values()].sort((a, b) => b.clients - a.clients);
  const role = sorted.find(({ application, host }) => application === undefined && host === undefined);
  if (role === undefined) return undefined;
  const narrow = (whole: ClientGroup, minShare: number, isPart: (group: ClientGroup) => boolean): ClientGroup =>
    sorted.find(each => each.role === whole.role && isPart(each) && each.clients >= whole.clients * minShare) ?? whole;
  const group = narrow(role, MIN_APPLICATION_SHARE, each => each.application !== undefined && each.host === undefined);
  return narrow(group, MIN_HOST_SHARE, each => each.application === group.application && each.host !== undefined);
}

/** A router that is at `proxy.maxClients`, or was in the last seconds. */
export interface FullRouter {
  readonly maxClients: number;
  readonly largest: ClientGroup;
}

/** Returns the details of the alarm `router-full`. `proxy` is the name of a cluster's proxy. */
export function describeFullRouter(
  { maxClients, largest: { role, application, host, clients } }: FullRouter,
  proxy = '',
): Readonly<Record<'router' | 'why' | 'filter', string>> {
  const isExact = (name: string | undefined): name is string => !!name && !name.includes('?');
  const flags = Object.entries({ role, application, address: host }).flatMap(([flag, name]) =>
    isExact(name) ? `--${flag} ${/^[\w.:-]+$/.test(name) ? name : `'${name}'`}` : [],
  );
  const user = [`the role "${role}"`, application && `with the application "${application}"`, host && `at ${host}`];
  return {
    router: proxy && `The proxy ${proxy}`,
    why: `the limit is ${maxClients} clients, and its largest user has ${clients}: ${user.filter(Boolean).join(' ')}`,
    // Without the application's name, the filter would also match the role's healthy clients.
    filter: [...flags, ...(isExact(application) ? [] : ['--idle-for 5min'])].join(' '),
  };
}
