import { messageOf, shareResult, systemClock } from "../../base/mod.ts";
import {
  type CommitCounters,
  commitRateBetween,
  type DatabaseFacts,
  gatherMachineFacts,
  type InspectQuery,
  jsonQueryOf,
  type MachineFacts,
  type MemberVitals,
  queryDatabaseFacts,
  queryServerLoad,
  type ServerLoad,
} from "../inspect/mod.ts";
import { CHART_INTERVAL_MS } from "../overview/mod.ts";
import { routerToJson } from "../router/mod.ts";
import { MEASURE_TIMEOUT_MS } from "./measurement.ts";
import { type Node, servingInstance } from "./node.ts";

/** Every member asks once for each sample. They share a measurement, and the next sample gets a new one. */
const SHARED_MS = 0.8 * CHART_INTERVAL_MS;

const SUPERUSER = "postgresql.superuser";

const CLOCK = systemClock();

interface ServerVitals {
  readonly database: DatabaseFacts;
  readonly load: ServerLoad;
}

/** Measures this node's disks and certificates. */
export async function measureMachine(
  { config, resources, credentials: { certificates } }: Node,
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
  node: Node,
  slowQuery: InspectQuery,
): Promise<ServerVitals | null> {
  const instance = servingInstance(node);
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
  node: Node,
  slowQuery: InspectQuery,
): () => Promise<MemberVitals> {
  let server: ServerVitals | null = null;
  let counters: CommitCounters | null = null;
  return shareResult(async () => {
    const [machine, router] = await Promise.all([
      measureMachine(node),
      node.router?.stats().then(routerToJson, () => null),
    ]);
    const { measured, databaseError } = await measureServer(node, slowQuery)
      .then(
        (measured) => ({ measured, databaseError: null }),
        (error) => ({ measured: null, databaseError: messageOf(error) }),
      );
    server = withKnownFlushTimes(measured, server);
    const { database = null, load = null } = server ?? {};
    const [before, probe] = [counters, node.ha?.probeTotals()];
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
