import { assert, assertEquals } from "@std/assert";
import { until } from "../../kits/nodes/mod.ts";
import { checkLedger, type PgCluster, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { routedTo, routerOf, startRoutingProbes, writersOf } from "../../kits/postgres/router_kit.ts";
import { assertLedgerIntact, ROWS } from "../../kits/postgres/scenario_kit.ts";

const CLIENTS = 200;
/** The router's wait timeout, plus a margin for the client. */
const CLIENT_DEADLINE_MS = 15_000;
const SHORT_SESSIONS = 100_000;
/** The router thread's heap grows at first, until V8 has sized its generations. */
const WARM_UP_SESSIONS = 60_000;
const CONCURRENT_SESSIONS = 16;
const PARAMETERS = { max_connections: "400" };

Deno.test("200 clients through three routers survive failovers: none hangs, none is misrouted", () =>
  withPgCluster({ parameters: PARAMETERS }, async (cluster) => {
    // Among this many clients a login takes longer than the ledger's default timeout, on two cores about 0.8 s.
    await using ledger = startLedger({ hosts: cluster.routers(), writers: 6, connectMs: CLIENT_DEADLINE_MS });

    // Each probe connects repeatedly, and records which server it has reached.
    await using probes = startRoutingProbes(cluster.routers(), CLIENTS);
    await probes.untilRouted(CLIENTS);

    // Even rounds kill only PostgreSQL, odd rounds the whole node.
    for (let round = 0; round < 4; round++) {
      const before = await cluster.settled();
      if (round % 2 === 0) before.primary.killPostmaster();
      else await before.primary.kill();
      const after = await cluster.untilWritable(before.epoch);
      if (round % 2 === 1) before.primary.restart();

      await ledger.untilAcknowledged(ROWS);
      await probes.untilRouted(2 * CLIENTS);
      for (const node of cluster.nodes.filter(({ agent }) => agent.isUp())) {
        await untilOnlySessionsOfEpoch(node, after.epoch);
      }
    }

    const sightings = probes.sightings();
    assertEquals(sightings.filter(({ isStandby }) => isStandby), []);
    const late = sightings.filter(({ tookMs }) => tookMs > CLIENT_DEADLINE_MS);
    assertEquals(late, []);
    await cluster.settled();
    assertLedgerIntact(await checkLedger(cluster, ledger));
  }));

async function untilOnlySessionsOfEpoch(node: PgNode, epoch: number): Promise<void> {
  await until(async () => {
    const { sessions } = await routerOf(node);
    return sessions.every((session) => session.epoch >= epoch) || null;
  }, { what: `router ${node.id} has sessions of epoch ${epoch} only` });
}

/**
 * Returns a process's open file count and peak resident memory. The current memory would show only when garbage was last
 * collected: each thread piles up some 35 MB of it.
 */
function usageOf(pid: number): { files: number; bytes: number } {
  const status = Deno.readTextFileSync(`/proc/${pid}/status`);
  const kilobytes = Number(/^VmHWM:\s+(\d+) kB$/m.exec(status)?.[1]);
  const files = [...Deno.readDirSync(`/proc/${pid}/fd`)].length;
  return { files, bytes: kilobytes * 1024 };
}

/** Runs many short sessions and ignores failures. */
async function runShortSessions(node: PgNode, count: number): Promise<void> {
  let left = count;
  await Promise.all(Array.from({ length: CONCURRENT_SESSIONS }, async () => {
    while (left-- > 0) await routedTo(writersOf(node)).catch(() => {});
  }));
}

async function failOver(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  primary.killPostmaster();
  await cluster.untilWritable(epoch);
}

Deno.test("100 000 short sessions and two failovers leak neither file descriptors nor memory", () =>
  withPgCluster({ parameters: PARAMETERS }, async (cluster) => {
    const [standby] = await cluster.standbys();
    assert(standby);
    const { pid } = standby.agent.process();
    const quarter = SHORT_SESSIONS / 4;

    await runShortSessions(standby, WARM_UP_SESSIONS);
    const before = usageOf(pid);

    await runShortSessions(standby, quarter);
    await Promise.all([runShortSessions(standby, quarter), failOver(cluster)]);
    await Promise.all([runShortSessions(standby, quarter), failOver(cluster)]);
    await runShortSessions(standby, quarter);
    await until(async () => {
      const { sessions, waiting } = await routerOf(standby);
      return sessions.length + waiting === 0 || null;
    }, { what: "all sessions have ended" });
    await cluster.settled();

    const after = usageOf(pid);
    const files = after.files - before.files;
    const megabytes = (after.bytes - before.bytes) / (1 << 20);
    // Allow a margin: the number of peer streams and PostgreSQL connections also varies.
    assert(files < 20, `${files} more open files`);
    assert(megabytes < 40, `${megabytes} MB more memory`);
  }));
