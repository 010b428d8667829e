import { assert, assertEquals, assertMatch } from "@std/assert";
import { sendSignal } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { type PgTestScenario, post, ROWS, untilFailedOver } from "../../kits/postgres/scenario_kit.ts";
import { FAILOVER } from "../../wording/patterns/failover.ts";

/** A request that returns too early loses the race against the new primary's reload in about two of three rounds. */
const DIRECT_CONNECTION_ROUNDS = 3;

/** Asserts that a request is rejected, and returns the reason. */
async function assertRejected(node: PgNode, path: string, body: unknown): Promise<string> {
  const answer = await post(node, path, body);
  assert(answer.kind !== "ok", `${path} is not refused`);
  return answer.detail;
}

/** Requests a switchover at the node `through`, and returns the ID of the new primary. */
async function switchTo(cluster: PgCluster, through: PgNode, body: { target?: number }): Promise<number> {
  const answer = await post(through, "/v1/switchover", body);
  assert(answer.kind === "ok", JSON.stringify(answer));
  const { primary } = await cluster.settled();
  return primary.id;
}

/** Planned changes of the primary. */
export const SWITCHOVER_SCENARIOS: readonly PgTestScenario[] = [
  ["the primary switches over to a standby, and back", async (scenario) => {
    const { cluster, ledger, before: { primary } } = scenario;
    const [target] = await cluster.standbys();
    assert(target);

    assertEquals(await switchTo(cluster, target, { target: target.id }), target.id);
    await ledger.untilAcknowledged(ROWS);
    assertEquals(await switchTo(cluster, target, { target: primary.id }), primary.id);

    const [record] = await cluster.history();
    assertEquals(record?.kind, "switchover");
    assertEquals(record?.discarded_wal, []);

    await until(async () => {
      const { rows } = await target.queryLocally(
        "select from pg_replication_slots where restart_lsn is not null and xmin is null",
      );
      return rows.length === 2 || null;
    }, { what: "the former primary's slots reserve WAL, and hold back no vacuum (R41)" });

    assertEquals(await target.agent.terminate(), 0);
    // This is the cluster's first step, so the logs hold a start, two switchovers and a stop.
    const logs = cluster.nodes.map(({ agent }) => agent.output()).join("\n");
    assertEquals(logs.match(/^.*(?: WARNING | ERROR |code=cluster_health status=critical).*$/gm), null);

    target.restart();
    await target.agent.ready();
    await cluster.settled();
  }],
  ["the new primary accepts a direct connection when a switchover or failover returns", async ({ cluster }) => {
    for (let round = 0; round < DIRECT_CONNECTION_ROUNDS; round++) {
      for (const path of ["/v1/switchover", "/v1/failover"]) {
        const [target, other] = await cluster.standbys();
        assert(target && other);

        okValue(await post(other, path, { target: target.id }));
        using session = await target.connect();
        assertEquals((await session.query("show transaction_read_only")).rows, [["off"]]);
        await cluster.settled();
      }
    }
  }],
  [
    "a switchover without a target runs while WAL replay is paused on all standbys (T37)",
    async (scenario) => {
      const { cluster, before: { primary } } = scenario;
      for (const standby of await cluster.standbys()) {
        await standby.query("select pg_wal_replay_pause()");
      }

      assert(await switchTo(cluster, primary, {}) !== primary.id);
    },
  ],
  ["a switchover waits for a target that is reconnecting", async ({ cluster, before: { primary } }) => {
    const [target] = await cluster.standbys();
    assert(target);

    // The standby reconnects only when its startup process runs again.
    const { rows } = await target.queryLocally("select pid from pg_stat_activity where backend_type = 'startup'");
    const startupPid = Number(rows[0]?.[0]);
    sendSignal(startupPid, "SIGSTOP");
    // pg_terminate_backend() ignores a WAL receiver.
    const receiver = await target.queryLocally("select pid from pg_stat_wal_receiver");
    sendSignal(Number(receiver.rows[0]?.[0]), "SIGTERM");
    await until(async () => {
      const answer = await post(primary, "/v1/dry-run", { kind: "switchover", target: target.id });
      return answer.kind !== "ok" || null;
    }, { what: "the target does not stream" });

    const switching = switchTo(cluster, primary, { target: target.id });
    // This request takes the same path, so the switchover is being checked when it returns.
    await assertRejected(primary, "/v1/dry-run", { kind: "switchover", target: target.id });
    sendSignal(startupPid, "SIGCONT");
    assertEquals(await switching, target.id);
  }],
  [
    "a switchover to an ineligible target is rejected before anything changes",
    async (scenario) => {
      const { cluster, before: { primary, epoch } } = scenario;
      const [standby, other] = await cluster.standbys();
      assert(standby && other);
      const rejectionFor = (target: number): Promise<string> => assertRejected(primary, "/v1/switchover", { target });

      assertMatch(await rejectionFor(primary.id), FAILOVER.isPrimary);
      assertMatch(await rejectionFor(9), /is not a database node/);

      await primary.agent.client.request("PUT", `/v1/nodes/${standby.id}/tags`, { nofailover: true });
      assertMatch(await rejectionFor(standby.id), /nofailover/);
      await primary.agent.client.request("PUT", `/v1/nodes/${standby.id}/tags`, { nofailover: false });

      // A frozen leader would refuse nothing, and an election may outlast the request.
      await cluster.transferLeadership(primary.agent);
      other.freeze();
      try {
        await until(async () => {
          // Each node decides by its own view, so the primary's is the one to wait for.
          const { members } = await primary.agent.client.read<ClusterJson>("/v1/cluster", { timeoutMs: 1000 });
          const current = members.find(({ id }) => id === other.id);
          return current?.state !== "streaming" || null;
        }, { what: `node ${other.id} is no longer reported as streaming` });
        assertMatch(await rejectionFor(other.id), /is not responding|is not streaming/);
      } finally {
        other.thaw();
      }

      const after = await cluster.settled();
      assertEquals([after.primary.id, after.epoch], [primary.id, epoch]);
    },
  ],
  ["the target dies in the middle of a switchover", async (scenario) => {
    const { cluster, before: { primary, epoch } } = scenario;
    const [target] = await cluster.standbys();
    assert(target);

    const switchover = post(primary, "/v1/switchover", { target: target.id });
    await until(async () => {
      const current = await cluster.explain();
      return current.phase !== "running" || current.epoch > epoch || null;
    }, { what: "the switchover has begun", longestPauseMs: 5 });
    await target.kill();

    await switchover;
    await untilFailedOver(scenario);
    target.restart();
  }],
  [
    "a primary that crashes while failover is paused restarts in place (R23, R39)",
    async (scenario) => {
      const { cluster, before } = scenario;
      const [through] = await cluster.standbys();
      assert(through);
      assertEquals((await post(through, "/v1/pause", {})).kind, "ok");

      const { primary } = before;
      const postmaster = primary.postmaster();
      for (const pid of primary.processes()) {
        if (pid !== postmaster) sendSignal(pid, "SIGSTOP");
      }
      primary.killPostmaster();

      assertEquals((await cluster.untilWritable(before.epoch)).primary, primary);
      assertEquals((await cluster.history())[0]?.kind, "restart");
      assertEquals((await post(through, "/v1/resume", {})).kind, "ok");
    },
  ],
];
