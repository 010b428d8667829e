import { join } from "node:path";
import {
  formatHostPort,
  type HostPort,
  isLoopback,
  messageOf,
  openFileLimit,
  present,
  probePort,
  shareResult,
  systemClock,
  withDeadline,
} from "../../base/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { type InspectQuery, jsonQueryOf } from "../ha/inspect.ts";
import type { BootstrapPeer } from "../members/bootstrap.ts";
import type { Members } from "../members/members.ts";
import {
  configValue,
  type NodeConfig,
} from "../platform/config/node_config.ts";
import { KNOWN_SETTINGS } from "../platform/config/setting_names.ts";
import { parseCertificates } from "../platform/http/tls.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { routerToJson } from "../router/routes.ts";
import type { Routing } from "../router/service.ts";
import {
  type CommitCounters,
  commitRateBetween,
  type DatabaseFacts,
  type LinkFacts,
  type MachineFacts,
  type MemberFacts,
  type MemberVitals,
  queryServerLoad,
  querySlots,
  type ServerLoad,
} from "./facts.ts";
import { CHART_INTERVAL_MS } from "./monitor.ts";
import {
  type DiskUsage,
  MEASURE_TIMEOUT_MS,
  type ResourceMeter,
} from "./resources.ts";

const TLS_SECTIONS = ["raft", "api", "postgresql"] as const;
/** Every member asks once for each sample. They share a measurement, and the next sample gets a new one. */
const SHARED_MS = 0.8 * CHART_INTERVAL_MS;

const PROBE_TIMEOUT_MS = 2000;

const SUPERUSER = "postgresql.superuser";

const CLOCK = systemClock();

const DATABASE = `
select (select pg_catalog.count(*) from pg_catalog.pg_stat_activity where backend_type = 'client backend') as connections,
  pg_catalog.current_setting('max_connections')::int as "maxConnections",
  pg_catalog.current_setting('max_connections')::int - (select pg_catalog.sum(setting::int) from pg_catalog.pg_settings
    where name in ('reserved_connections', 'superuser_reserved_connections')) as "connectionLimit",
  pg_catalog.current_setting('max_replication_slots')::int as "maxSlots",
  pg_catalog.current_setting('max_slot_wal_keep_size') = '-1' as "isSlotWalUnlimited",
  pg_catalog.pg_size_bytes(pg_catalog.current_setting('max_wal_size')) as "maxWalBytes",
  (select pg_catalog.max(pg_catalog.age(datfrozenxid)) from pg_catalog.pg_database) as "oldestXidAge",
  pg_catalog.current_setting('archive_mode') <> 'off' and exists (select from pg_catalog.pg_stat_archiver
    where last_failed_time > coalesce(last_archived_time, '-infinity')) as "isArchiveFailing",
  array(select pg_catalog.json_build_object('role', r.rolname, 'database', d.datname)
    from pg_catalog.pg_db_role_setting as s
      left join pg_catalog.pg_roles as r on r.oid = s.setrole
      left join pg_catalog.pg_database as d on d.oid = s.setdatabase
    where exists (select from pg_catalog.unnest(s.setconfig) as one
      where one ~* '^synchronous_commit=(off|local|remote_write|false|no|0)$')) as "weakCommits",
  array(select pg_catalog.json_build_object('name', slot_name, 'database', database, 'isFailover', j -> 'failover',
      'isCopy', j ->> 'synced' = 'true' and pg_catalog.pg_is_in_recovery(),
      'isUsable', not temporary and j ->> 'invalidation_reason' is null)
    from pg_catalog.pg_replication_slots as s, pg_catalog.to_jsonb(s) as j
    where slot_type = 'logical' and j ->> 'failover' is not null
      and (not temporary or j ->> 'synced' = 'true')) as "logicalSlots"`;

/** Asks PostgreSQL for what the doctor checks. */
export async function queryDatabaseFacts(
  query: InspectQuery,
): Promise<DatabaseFacts> {
  const [row] = await query<Omit<DatabaseFacts, "slots">>(DATABASE);
  return { ...present(row, "one row"), slots: await querySlots(query) };
}

/** While one authority replaces another, the file holds both. The later one counts. */
async function readAuthorityExpiry(path: string | null): Promise<Date | null> {
  if (path === null) return null;
  const text = await Deno.readTextFile(path).catch(() => "");
  const ends = parseCertificates(text).map(({ validTo }) =>
    Date.parse(validTo)
  );
  return ends.length === 0 ? null : new Date(Math.max(...ends));
}

/**
 * Gathers what the doctor checks of this machine.
 *
 * @param config The node's configuration.
 * @param disks The directories that could be measured.
 * @param expiry When the certificates in use expire. Their files may hold a renewal that was refused.
 */
async function gatherMachineFacts(
  config: NodeConfig,
  disks: readonly DiskUsage[],
  expiry: Readonly<Record<"raft" | "api" | "postgresql", Date | null>>,
): Promise<MachineFacts> {
  const { managed, dataDir } = config.postgresql;
  const sections = TLS_SECTIONS.filter((one) =>
    managed || one !== "postgresql"
  );
  const ends = new Map<string, number>();
  const note = (path: string | null, end: Date | null): void => {
    if (path === null || end === null) return;
    ends.set(path, Math.min(end.getTime(), ends.get(path) ?? Infinity));
  };
  for (const section of sections) {
    const { tlsCert, tlsCa } = config[section];
    note(tlsCert, expiry[section]);
    note(tlsCa, await readAuthorityExpiry(tlsCa));
  }
  const { os, arch } = Deno.build;
  return {
    system:
      `${os} ${Deno.osRelease()} ${arch}, ${navigator.hardwareConcurrency} processors`,
    nowMs: Date.now(),
    settings: Object.fromEntries(
      KNOWN_SETTINGS.map(({ name, section, property, row }) => [
        name,
        row.type.format(configValue(config, section, property)),
      ]),
    ),
    disks: Object.entries({
      node: config.node.dataDir,
      ...managed && { postgresql: dataDir, wal: join(dataDir, "pg_wal") },
    }).map(([name, path]) => ({
      path,
      usage: disks.find(({ directory }) => directory === name) ?? null,
    })),
    maxOpenFiles: Number.isFinite(openFileLimit()) ? openFileLimit() : null,
    certificates: [...ends].map(([path, expiresAtMs]) => ({
      path,
      expiresAtMs,
    })),
    withoutTls: sections.filter((one) =>
      config[one].tlsCert === null && !isLoopback(config[one].listen.host)
    ),
  };
}

interface ServerVitals {
  readonly database: DatabaseFacts;
  readonly load: ServerLoad;
}

/** Measures this node's disks and certificates. */
export async function measureMachine(
  { config, credentials: { certificates } }: LocalNode,
  resources: ResourceMeter,
): Promise<MachineFacts> {
  await resources.refreshFiles();
  return await gatherMachineFacts(config, resources.disks(), {
    raft: certificates.peers?.expiresAt() ?? null,
    api: certificates.api?.expiresAt() ?? null,
    postgresql: resources.certificateExpiresAt(),
  });
}

/** Uses a connection that stays open, and asks nothing during a takeover. */
async function measureServer(
  ha: Ha,
  slowQuery: InspectQuery,
): Promise<ServerVitals | null> {
  const instance = ha.servingInstance();
  if (instance === null) return null;
  const query = jsonQueryOf((text, params) =>
    instance.query(text, params, {
      timeoutMs: MEASURE_TIMEOUT_MS,
      connection: "waits",
    })
  );
  const database = await queryDatabaseFacts(query);
  return { database, load: await queryServerLoad(query, slowQuery) };
}

/** PostgreSQL clears `flush_lag` for a moment whenever a standby has caught up. The last value is still the best. */
function withKnownFlushTimes(
  now: ServerVitals | null,
  before: ServerVitals | null,
): ServerVitals | null {
  if (now === null) return null;
  const standbys = now.load.standbys.map((one) => ({
    ...one,
    flushMs: one.flushMs ??
      before?.load.standbys.find(({ id }) => id === one.id)?.flushMs ?? null,
  }));
  return { ...now, load: { ...now.load, standbys } };
}

/**
 * Creates the function that measures this node for the overviews of all members.
 *
 * @param node The node.
 * @param slowQuery Runs a query on a connection of its own.
 */
export function createVitalsMeter(
  routing: Routing,
  resources: ResourceMeter,
): () => Promise<MemberVitals> {
  const { ha } = routing;
  const { node } = ha;
  const slowQuery: InspectQuery = (...asked) =>
    ha.inspect((query) => query(...asked));
  let server: ServerVitals | null = null;
  let counters: CommitCounters | null = null;
  return shareResult(async () => {
    const [machine, router] = await Promise.all([
      measureMachine(node, resources),
      routing.router?.stats().then(routerToJson, () => null),
    ]);
    const { measured, databaseError } = await measureServer(ha, slowQuery)
      .then(
        (measured) => ({ measured, databaseError: null }),
        (error) => ({ measured: null, databaseError: messageOf(error) }),
      );
    server = withKnownFlushTimes(measured, server);
    const { database = null, load = null } = server ?? {};
    const [before, probe] = [counters, ha.agent.probeTotals()];
    counters = load && probe
      ? { atMs: CLOCK.nowMs(), nextXid: load.nextXid, probe }
      : null;
    return {
      facts: {
        ...machine,
        settings: { [SUPERUSER]: node.config.postgresql.superuser },
        // A directory is also missing before a clone. The agent reports a disk that hangs.
        disks: machine.disks.filter(({ usage }) => usage !== null),
        version: node.version,
        links: [],
        database,
        databaseError,
      },
      load,
      commits: before && counters && commitRateBetween(before, counters),
      router: router
        ? { sessions: router.sessions, waiting: router.waiting }
        : null,
    };
  }, { nowMs: () => CLOCK.nowMs(), forMs: SHARED_MS });
}

/** Gathers all that the doctor checks of this member. */
export async function gatherFacts(
  members: Members,
  resources: ResourceMeter,
): Promise<MemberFacts> {
  const { ha, node } = members;
  const [links, database, machine] = await Promise.all([
    Promise.all(
      node.otherMembers().flatMap((peer) => {
        const postgres = ha.local && ha.state().members.get(peer.id);
        return [
          probeRaft(members, peer),
          ...postgres ? [probePostgres(peer.id, postgres)] : [],
        ];
      }),
    ),
    Promise.resolve(ha.local && ha.inspect(queryDatabaseFacts)).then(
      (database) => ({ database, databaseError: null }),
      (error) => ({ database: null, databaseError: messageOf(error) }),
    ),
    measureMachine(node, resources),
  ]);
  return { version: node.version, ...machine, links, ...database };
}

/** Every version answers this call, and only after both sides have authenticated. */
async function probeRaft(
  members: Members,
  peer: BootstrapPeer,
): Promise<LinkFacts> {
  const link = { to: peer.id, port: "Raft", address: peer.address } as const;
  const sentMs = CLOCK.nowMs();
  try {
    const { nowMs } = await members.queryBootstrap(peer);
    if (nowMs === undefined) return { ...link, error: null };
    const roundTripMs = Math.ceil(CLOCK.nowMs() - sentMs);
    return {
      ...link,
      error: null,
      clock: { aheadMs: nowMs + roundTripMs / 2 - Date.now(), roundTripMs },
    };
  } catch (error) {
    return { ...link, error: messageOf(error) };
  }
}

async function probePostgres(to: number, place: HostPort): Promise<LinkFacts> {
  const state = await withDeadline(
    CLOCK,
    PROBE_TIMEOUT_MS,
    undefined,
    (signal) => probePort(place, signal),
  );
  const why = state.kind === "unknown" ? state.why : "connection refused";
  const error = state.kind === "listening" ? null : why;
  return { to, port: "PostgreSQL", address: formatHostPort(place), error };
}
