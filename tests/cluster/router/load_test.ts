// The routers, pgraft's proxies on the three nodes, under many clients and failovers.
//
// The epoch grows with each change of primary. The ledger is a set of clients that insert numbered rows, and remember
// which were acknowledged. A probe is a client that connects again and again, and records which server it has reached.

import { assert, assertEquals } from "@std/assert";
import { checkLedger, type PgCluster, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { routedTo, startRoutingProbes, untilRouter, writersOf } from "../../kits/postgres/router_kit.ts";
import { anyStandby } from "../../kits/postgres/router_step_kit.ts";
import { assertLedgerIntact, ROWS, runSteps } from "../../kits/postgres/scenario_kit.ts";

/** Room for all probes on one primary. */
const PARAMETERS = { max_connections: "400" };

const PROBES = 200;
/** How long a client may wait for a primary. The router itself would let it wait for 30 seconds (`wait_timeout`). */
const CLIENT_DEADLINE_MS = 15_000;

/** Kills the primary's PostgreSQL, and returns the epoch of the new primary. */
async function failOverFromServerCrash(cluster: PgCluster): Promise<number> {
  const { primary, epoch } = await cluster.settled();
  primary.killPostmaster();
  return (await cluster.untilWritable(epoch)).epoch;
}

/** Kills the primary's whole node with its router, restarts it after the failover, and returns the new epoch. */
async function failOverFromNodeCrash(cluster: PgCluster): Promise<number> {
  const { primary, epoch } = await cluster.settled();
  await primary.kill();
  const after = await cluster.untilWritable(epoch);
  primary.restart();
  return after.epoch;
}

/** Waits until no running router has a session from before this epoch. */
async function untilOlderSessionsEnd(cluster: PgCluster, epoch: number): Promise<void> {
  for (const node of cluster.nodes.filter(({ agent }) => agent.isUp())) {
    const what = `router ${node.id} has sessions of epoch ${epoch} only`;
    await untilRouter(node, what, ({ sessions }) => sessions.every((session) => session.epoch >= epoch));
  }
}

// The clients run throughout. The first four steps cause failovers, and the others examine what the clients have seen.
Deno.test(`with ${PROBES} clients on three routers,`, (t) =>
  withPgCluster({ parameters: PARAMETERS }, async (cluster) => {
    // Among this many clients a login takes longer than the ledger's default timeout, on two cores about 0.8 s.
    await using ledger = startLedger({ hosts: cluster.routers(), writers: 6, connectMs: CLIENT_DEADLINE_MS });
    await using probes = startRoutingProbes(cluster.routers(), PROBES);
    // This waits for so many successful connections from now on, by any of the probes.
    await probes.untilRouted(PROBES);

    const recoverFrom = async (failOver: (cluster: PgCluster) => Promise<number>): Promise<void> => {
      const epoch = await failOver(cluster);

      // Both counts start now, after the failover. Their sizes are arbitrary.
      await ledger.untilAcknowledged(ROWS);
      await probes.untilRouted(2 * PROBES);
      await untilOlderSessionsEnd(cluster, epoch);
    };

    await runSteps(t, cluster, [
      ["clients recover from a crash of PostgreSQL", () => recoverFrom(failOverFromServerCrash)],
      ["clients recover from a crash of a node", () => recoverFrom(failOverFromNodeCrash)],
      ["clients recover from a second crash of PostgreSQL", () => recoverFrom(failOverFromServerCrash)],
      ["clients recover from a second crash of a node", () => recoverFrom(failOverFromNodeCrash)],
    ]);

    await t.step("no writer was routed to a standby", () => {
      // A sighting is one successful connection of a probe to a read-write port.
      const misrouted = probes.sightings().filter(({ isStandby }) => isStandby);

      assertEquals(misrouted, []);
    });

    await t.step("no probe that was served has waited longer than 15 seconds", () => {
      const late = probes.sightings().filter(({ tookMs }) => tookMs > CLIENT_DEADLINE_MS);

      assertEquals(late, []);
    });

    await t.step("every acknowledged row exists exactly once", async () => {
      await cluster.settled();

      assertLedgerIntact(await checkLedger(cluster, ledger));
    });
  }));

const SHORT_SESSIONS = 100_000;
/** The router thread's heap grows at first, until V8 has sized its generations. */
const WARM_UP_SESSIONS = 60_000;
const CONCURRENT_SESSIONS = 16;
/** Margins, because the node's connections to its peers and to PostgreSQL also vary in number. */
const MAX_GROWTH = { openFiles: 20, peakMegabytes: 40 };

/** The current memory would show only when garbage was last collected: each thread piles up some 35 MB of it. */
function usageOf(pid: number): { openFiles: number; peakMegabytes: number } {
  const status = Deno.readTextFileSync(`/proc/${pid}/status`);
  const peakKilobytes = Number(/^VmHWM:\s+(\d+) kB$/m.exec(status)?.[1]);
  const openFiles = [...Deno.readDirSync(`/proc/${pid}/fd`)].length;
  return { openFiles, peakMegabytes: peakKilobytes / 1024 };
}

/** Runs sessions of one query each through a node's router. It ignores failures, since a failover causes some. */
async function runShortSessions(node: PgNode, count: number): Promise<void> {
  let left = count;
  const runClient = async (): Promise<void> => {
    while (left > 0) {
      left -= 1;
      await routedTo(writersOf(node)).catch(() => {});
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_SESSIONS }, runClient));
}

Deno.test("after 100 000 short sessions and two failovers, a router has leaked", (t) =>
  withPgCluster({ parameters: PARAMETERS }, async (cluster) => {
    const node = await anyStandby(cluster);
    const { pid } = node.agent.process();
    await runShortSessions(node, WARM_UP_SESSIONS);
    const before = usageOf(pid);

    const quarter = SHORT_SESSIONS / 4;
    await runShortSessions(node, quarter);
    await Promise.all([runShortSessions(node, quarter), failOverFromServerCrash(cluster)]);
    await Promise.all([runShortSessions(node, quarter), failOverFromServerCrash(cluster)]);
    await runShortSessions(node, quarter);
    await untilRouter(node, "all sessions have ended", ({ sessions, waiting }) => sessions.length + waiting === 0);
    await cluster.settled();
    const after = usageOf(pid);

    await t.step("no file descriptors", () => {
      const growth = after.openFiles - before.openFiles;

      assert(growth < MAX_GROWTH.openFiles, `${growth} more open files`);
    });

    await t.step("no memory", () => {
      const growth = after.peakMegabytes - before.peakMegabytes;

      assert(growth < MAX_GROWTH.peakMegabytes, `${growth} MB more memory`);
    });
  }));
