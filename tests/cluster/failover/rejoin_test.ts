/**
 * Tests nodes that rejoin by a rewind or a clone. `runScenarios()` runs each scenario as a step under write load, and
 * then checks that no acknowledged row is lost.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { sendSignal } from "../../../base/mod.ts";
import { type NodeClientResult, until } from "../../kits/nodes/mod.ts";
import { killWithUnreplicatedWal, untilLogged } from "../../kits/postgres/fault_kit.ts";
import { commandLineOf, type PgNode, processesNaming, withPgCluster } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, runScenarios, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { AGENT } from "../../wording/patterns/agent.ts";

/** Enough data to make a rewind take a while. */
const CREATE_LARGE_TABLE = "create table much as select n, repeat('x', 500) as text from generate_series(1, 200000) n";
const UPDATE_LARGE_TABLE = "update much set text = repeat('y', 500)";

/** Returns the PID of a node's pg_rewind, or null. Ignores dry runs. */
function rewindPidOf({ dataDir }: PgNode): number | null {
  return processesNaming(dataDir).find((pid) => {
    const commandLine = commandLineOf(pid);
    return /pg_rewind /.test(commandLine) && !commandLine.includes("--dry-run");
  }) ?? null;
}

const SCENARIOS: readonly PgTestScenario[] = [
  ["a rewind is killed midway, and the node is cloned instead", async (scenario) => {
    const { before: { primary } } = scenario;
    await primary.query(CREATE_LARGE_TABLE, 60_000);
    await killWithUnreplicatedWal(scenario, 1, UPDATE_LARGE_TABLE);
    await untilFailedOver(scenario);

    primary.restart();
    const pid = await until(() => rewindPidOf(primary), { what: "a rewind is under way", timeoutMs: 60_000 });
    await primary.killAgent();
    sendSignal(pid, "SIGKILL");
    // The marker file shows that the rewind did not finish.
    await Deno.stat(`${primary.dataDir}.rewinding`);

    primary.restart();
    await untilLogged(primary, AGENT.clonedFromNode);
  }],
  ["a standby loses its data directory", async ({ cluster }) => {
    const [standby] = await cluster.standbys();
    assert(standby);

    await standby.kill();
    await Deno.remove(standby.dataDir, { recursive: true });

    standby.restart();
    await untilLogged(standby, AGENT.clonedFromNode);
  }],
  ["a dead primary comes back without its data directory", async (scenario) => {
    const { before: { primary } } = scenario;
    await primary.kill();
    await Deno.remove(primary.dataDir, { recursive: true });

    await untilFailedOver(scenario);
    primary.restart();
    await untilLogged(primary, AGENT.clonedFromNode);
  }],
];

/** A failover while a slow clone is in progress. */
const FROZEN_PRIMARY: readonly PgTestScenario[] = [
  [
    "the primary freezes while a standby is cloned from it (R29)",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);
      await primary.query(CREATE_LARGE_TABLE, 60_000);

      await standby.kill();
      await Deno.remove(standby.dataDir, { recursive: true });
      standby.restart();
      const staging = `${standby.dataDir}.pgraft-new/base`;
      const hasBegun = async (): Promise<boolean | null> => (await Deno.stat(staging)).isDirectory || null;
      await until(hasBegun, { what: "the clone has begun" });

      primary.freeze();
      try {
        await untilFailedOver(scenario);
      } finally {
        primary.thaw();
      }
    },
  ],
];

Deno.test("writes resume when", (t) => withPgCluster({}, (cluster) => runScenarios(t, cluster, FROZEN_PRIMARY)));

Deno.test("no acknowledged row is lost when a node must be cloned because", (t) =>
  withPgCluster({}, (cluster) => runScenarios(t, cluster, SCENARIOS)));

const LONG_ABSENCE: readonly PgTestScenario[] = [
  [
    "a standby is down until its WAL is removed, and is then cloned",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      const [standby] = await cluster.standbys();
      assert(standby);

      await standby.kill();
      const filler = "select pg_logical_emit_message(false, 'x', repeat('x', 1000000))";
      await until(async () => {
        await primary.query(`${filler} from generate_series(1, 20); checkpoint`, 30_000);
        const { rows } = await primary.query(
          `select restart_lsn is null from pg_replication_slots where slot_name = 'pgraft_${standby.id}'`,
        );
        return rows[0]?.[0] === "t" || null;
      }, { what: "the standby's slot is invalidated", timeoutMs: 120_000 });

      standby.restart();
      await untilLogged(standby, AGENT.clonedFromNode);
      await cluster.settled();
    },
  ],
];

Deno.test("no acknowledged row is lost when little WAL is kept and", (t) =>
  withPgCluster({
    parameters: { max_slot_wal_keep_size: "32MB", max_wal_size: "64MB", min_wal_size: "32MB", wal_keep_size: "0" },
  }, (cluster) => runScenarios(t, cluster, LONG_ABSENCE)));

Deno.test("a forced failover discards unreplicated commits, and only with allow_data_loss", () =>
  withPgCluster({ size: 2, witness: true }, async (cluster) => {
    const { primary, epoch } = await cluster.settled();
    const [standby] = await cluster.standbys();
    assert(standby);

    // The primary commits a row alone, and then dies.
    await standby.kill();
    await until(async () => (await cluster.view()).sync?.degraded || null, { what: "the cluster is degraded" });
    await primary.query("insert into ledger values (0, 0)", 30_000);
    await primary.kill();
    standby.restart();

    // The witness becomes the leader, because its Raft log is the newest.
    const leader = await cluster.cluster.leader();
    const failOver = (body: { allow_data_loss: boolean }): Promise<NodeClientResult<unknown>> =>
      leader.client.request("POST", "/v1/failover", body, { timeoutMs: 90_000 });
    const refused = await until(async () => {
      const answer = await failOver({ allow_data_loss: false });
      // Status 0 means that there was no response.
      return answer.status === 0 || answer.status === 503 ? null : answer;
    }, { what: "the failover is answered" });
    assert(refused.kind !== "ok");
    assertMatch(refused.detail, /could be lost/);

    const answer = await failOver({ allow_data_loss: true });
    assert(answer.kind === "ok", JSON.stringify(answer));
    const next = await cluster.untilWritable(epoch);
    assertEquals(next.primary.id, standby.id);
    const [record] = await cluster.history();
    assertEquals(record?.kind, "forced");
    assert(record && record.overridden_sync_rules.length > 0);

    // The discarded row must not reappear when the old primary rejoins.
    primary.restart();
    await cluster.settled();
    for (const node of cluster.nodes) {
      const { rows } = await until(() => node.query("select count(*) from ledger"), {
        what: `node ${node.id} accepts connections`,
      });
      assertEquals(rows, [["0"]]);
    }
  }));
