/**
 * Tests three nodes that each share a tight CPU quota with busy PostgreSQL backends, as in a Kubernetes pod.
 *
 * A node is PostgreSQL plus the pgraft process that manages it, its agent. `kill()` ends both like a power loss, and
 * `restart()` starts the agent again. An epoch is the term of one primary: `untilWritable(epoch)` waits for the primary
 * of a later one, and `settled()` until all standbys stream. The `ledger` is a set of clients that insert rows, and
 * record which were acknowledged. The steps of a test share its cluster, and run in order until one fails.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { present, readProcessStat } from "../../../base/mod.ts";
import { symptomsOf } from "../../../server/health/findings/symptoms.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import { checkLedger, type PgCluster, type PgNode, startLedger, withPgCluster } from "../../kits/postgres/mod.ts";
import { assertLedgerIntact } from "../../kits/postgres/scenario_kit.ts";
import { orderedSteps } from "../../kits/steps.ts";
import { Pods, startBusyClients } from "./pods.ts";

const THROTTLED_CORES = 0.15;
const NORMAL_CORES = 0.5;
const BUSY_BACKENDS = 30;
/** The highest nice value of Linux. */
const LOWEST_PRIORITY = 19;
/** So many acknowledged rows show that writes work. */
const ROWS = 30;
/** Everything is slow while the nodes are throttled. */
const TIMEOUT_MS = 240_000;
const PATIENT_CLIENTS = { everyMs: 200, connectMs: 30_000, statementMs: 30_000 };

async function canCreateCgroups(): Promise<boolean> {
  await using pods = await Pods.make();
  return pods !== null;
}

/** Runs a function while the quota is low and busy backends use all of it. */
async function whileThrottled(pods: Pods, cluster: PgCluster, run: () => Promise<void>): Promise<void> {
  pods.limit(THROTTLED_CORES);
  await using load = startBusyClients(cluster, BUSY_BACKENDS);
  try {
    await until(() => load.busy() === BUSY_BACKENDS || null, { what: "all backends are busy", timeoutMs: TIMEOUT_MS });
    await run();
  } finally {
    pods.limit(NORMAL_CORES);
  }
}

/** Waits until the status on `observer` says that `throttled` lacks CPU time, and returns that text. */
function untilCpuShortageReported(observer: PgNode, throttled: PgNode): Promise<string> {
  return until(async () => {
    const { findings } = okValue(await observer.agent.client.request("GET", "/v1/cluster")) as ClusterJson;
    const symptom = symptomsOf(findings).find(({ code, member_id }) => code === "cpu" && member_id === throttled.id);
    return symptom?.text ?? null;
  }, { what: "the status names the cause" });
}

Deno.test("a cluster under a tight CPU quota (needs cgroups)", { ignore: !await canCreateCgroups() }, async (t) => {
  const step = orderedSteps(t);
  await using pods = await Pods.make();
  assert(pods);
  // In a pod, the agent may not raise its own priority.
  const options = { command: pods.command, flags: { "node-nice": "0" }, areServices: true };

  await withPgCluster(options, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const standby = present((await cluster.standbys())[0], "a standby");
    await cluster.transferLeadership(primary.agent);

    await step("runs PostgreSQL at the lowest priority, so that the agent gets CPU time", () => {
      const niceValues = primary.processes().flatMap((pid) => readProcessStat(pid)?.nice ?? []);

      assertEquals(new Set(niceValues), new Set([LOWEST_PRIORITY]));
    });

    await using ledger = startLedger({ hosts: cluster.routers(), ...PATIENT_CLIENTS });
    await ledger.untilAcknowledged(ROWS);

    await whileThrottled(pods, cluster, async () => {
      await step("keeps acknowledging commits", () => ledger.untilAcknowledged(ROWS, TIMEOUT_MS));

      await step("reports the throttling in its status", async () => {
        const text = await untilCpuShortageReported(standby, primary);

        // 0.15 is THROTTLED_CORES.
        assertMatch(text, /CPU limit \(throttled at 0.15 cores/);
      });

      await step("keeps its slow primary", async () => {
        const current = await cluster.untilWritable();

        assertEquals(current.epoch, epoch);
      });

      await step("replaces a frozen primary in a single failover", async () => {
        primary.freeze();
        await cluster.untilWritable(epoch, TIMEOUT_MS);
        // This releases the clients that still wait for the frozen node.
        await primary.kill();
        // A few rows suffice to show that the new primary works.
        await ledger.untilAcknowledged(2, TIMEOUT_MS);

        const current = await cluster.untilWritable();
        // Each further attempt at a failover would have used up another epoch.
        assertEquals(current.epoch, epoch + 1);
      });
    });

    await step("has lost no acknowledged row", async () => {
      primary.restart();

      assertLedgerIntact(await checkLedger(cluster, ledger));
    });
  });
});
