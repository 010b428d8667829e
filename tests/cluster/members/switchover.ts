/**
 * Scenarios for planned changes of the primary, which members_test.ts runs in order on one cluster of three nodes.
 *
 * Each starts on a settled cluster while clients write rows to a `ledger`, and is followed by a check that no
 * acknowledged row is lost. `before` has the primary and the epoch at its start. The epoch is a number that grows
 * whenever a primary is appointed. A node's `agent` is its pgraft process.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { present, sendSignal } from "../../../base/mod.ts";
import type { ClusterJson } from "../../../server/status/schemas.ts";
import { okValue, until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import {
  type FaultUnderLoad,
  type PgTestScenario,
  post,
  ROWS,
  untilFailedOver,
} from "../../kits/postgres/scenario_kit.ts";
import { FAILOVER } from "../../wording/patterns/failover.ts";

/** A request that returns too early loses the race against the new primary's reload in about two of three rounds. */
const DIRECT_CONNECTION_ROUNDS = 3;
const UNKNOWN_NODE_ID = 9;

async function anyStandby(cluster: PgCluster): Promise<PgNode> {
  return present((await cluster.standbys())[0], "a standby");
}

/** Returns the node that was the primary before the latest change. */
async function formerPrimary(cluster: PgCluster): Promise<PgNode> {
  const [latest] = await cluster.history();
  return cluster.node(present(latest, "a change of primary").from);
}

/** Requests a switchover at the node `through`, and returns the ID of the new primary. */
async function switchOver(cluster: PgCluster, through: PgNode, body: { target?: number }): Promise<number> {
  okValue(await post(through, "/v1/switchover", body));
  const { primary } = await cluster.settled();
  return primary.id;
}

/** Asserts that a switchover is rejected for `reason`. */
async function assertSwitchoverRejected(through: PgNode, target: number, reason: RegExp): Promise<void> {
  const answer = await post(through, "/v1/switchover", { target });
  assert(answer.kind !== "ok", "the switchover was accepted");
  assertMatch(answer.detail, reason);
}

async function assertPrimaryUnchanged({ cluster, before }: FaultUnderLoad): Promise<void> {
  const after = await cluster.settled();
  assertEquals(after.primary.id, before.primary.id);
  assertEquals(after.epoch, before.epoch);
}

/** Asks by a dry run whether a switchover would be accepted. */
async function isEligible(through: PgNode, target: PgNode): Promise<boolean> {
  const answer = await post(through, "/v1/dry-run", { kind: "switchover", target: target.id });
  return answer.kind === "ok";
}

/** Disconnects a standby from the primary, and returns a function that lets it reconnect. */
async function interruptStreaming(standby: PgNode): Promise<() => void> {
  // The standby reconnects only when its startup process runs again.
  const startup = await standby.queryLocally("select pid from pg_stat_activity where backend_type = 'startup'");
  const startupPid = Number(startup.rows[0]?.[0]);
  sendSignal(startupPid, "SIGSTOP");
  // pg_terminate_backend() ignores a WAL receiver.
  const receiver = await standby.queryLocally("select pid from pg_stat_wal_receiver");
  sendSignal(Number(receiver.rows[0]?.[0]), "SIGTERM");
  return () => sendSignal(startupPid, "SIGCONT");
}

/** Waits until `observer` no longer reports a standby as streaming. Each node decides by its own view. */
function untilNotStreaming(observer: PgNode, standby: PgNode): Promise<void> {
  return until(async () => {
    const { members } = await observer.agent.client.read<ClusterJson>("/v1/cluster", { timeoutMs: 1000 });
    assertNotEquals(members.find(({ id }) => id === standby.id)?.state, "streaming");
  }, { what: `node ${standby.id} is no longer reported as streaming` });
}

/** Kills the postmaster after freezing its children, so that they stay behind instead of exiting. */
function crashPostmaster(node: PgNode): void {
  const postmaster = node.postmaster();
  for (const pid of node.processes()) {
    if (pid !== postmaster) sendSignal(pid, "SIGSTOP");
  }
  node.killPostmaster();
}

/** Planned changes of the primary. They must be the first steps on their cluster, since one reads the whole log. */
export const SWITCHOVER_SCENARIOS: readonly PgTestScenario[] = [
  ["the primary switches over to a standby, and back", async ({ cluster, ledger, before: { primary } }) => {
    const standby = await anyStandby(cluster);

    const secondPrimaryId = await switchOver(cluster, standby, { target: standby.id });
    await ledger.untilAcknowledged(ROWS);
    const thirdPrimaryId = await switchOver(cluster, standby, { target: primary.id });

    assertEquals(secondPrimaryId, standby.id);
    assertEquals(thirdPrimaryId, primary.id);
  }],

  ["the history records that the switchover discarded no WAL", async ({ cluster }) => {
    const [latest] = await cluster.history();

    assertEquals(latest?.kind, "switchover");
    assertEquals(latest?.discarded_wal, []);
  }],

  ["the former primary's slots reserve WAL without holding back vacuum (R41)", async ({ cluster }) => {
    const node = await formerPrimary(cluster);

    await until(async () => {
      const { rows } = await node.queryLocally(
        "select from pg_replication_slots where restart_lsn is not null and xmin is null",
      );
      assertEquals(rows.length, 2);
    }, { what: "there is such a slot for each of the other two nodes" });
  }],

  ["a cluster's start, two switchovers and a node's stop log no warning", async ({ cluster }) => {
    const node = await formerPrimary(cluster);

    const exitCode = await node.agent.terminate();

    assertEquals(exitCode, 0);
    const logs = cluster.nodes.map(({ agent }) => agent.output()).join("\n");
    assertEquals(logs.match(/^.*(?: WARNING | ERROR |code=cluster_health status=critical).*$/gm), null);

    node.restart();
    await node.agent.ready();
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

  ["a switchover without a target runs while WAL replay is paused on all standbys (T37)", async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    for (const standby of await cluster.standbys()) await standby.query("select pg_wal_replay_pause()");

    const newPrimaryId = await switchOver(cluster, primary, {});

    assertNotEquals(newPrimaryId, primary.id);
  }],

  ["a switchover waits for a target that is reconnecting", async ({ cluster, before: { primary } }) => {
    const target = await anyStandby(cluster);
    const reconnect = await interruptStreaming(target);
    await until(async () => assert(!await isEligible(primary, target)), { what: "the target does not stream" });

    const newPrimaryId = switchOver(cluster, primary, { target: target.id });
    // A dry run takes the same path, so the switchover is being checked when it returns.
    assert(!await isEligible(primary, target));
    reconnect();

    assertEquals(await newPrimaryId, target.id);
  }],

  ["a switchover to the primary itself is rejected", async (scenario) => {
    const { primary } = scenario.before;

    await assertSwitchoverRejected(primary, primary.id, FAILOVER.isPrimary);

    await assertPrimaryUnchanged(scenario);
  }],

  ["a switchover to an unknown node is rejected", async (scenario) => {
    await assertSwitchoverRejected(scenario.before.primary, UNKNOWN_NODE_ID, /is not a database node/);

    await assertPrimaryUnchanged(scenario);
  }],

  ["a switchover to a standby with the tag nofailover is rejected", async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const standby = await anyStandby(cluster);
    await primary.agent.client.request("PUT", `/v1/nodes/${standby.id}/tags`, { nofailover: true });

    await assertSwitchoverRejected(primary, standby.id, /nofailover/);

    await primary.agent.client.request("PUT", `/v1/nodes/${standby.id}/tags`, { nofailover: false });
    await assertPrimaryUnchanged(scenario);
  }],

  ["a switchover to a frozen standby is rejected", async (scenario) => {
    const { cluster, before: { primary } } = scenario;
    const standby = present((await cluster.standbys()).at(-1), "a standby");
    // A frozen Raft leader would reject nothing, and an election may outlast the request.
    await cluster.transferLeadership(primary.agent);

    standby.freeze();
    try {
      await untilNotStreaming(primary, standby);
      await assertSwitchoverRejected(primary, standby.id, /is not responding|is not streaming/);
    } finally {
      standby.thaw();
    }

    await assertPrimaryUnchanged(scenario);
  }],

  ["writes resume after the target dies in the middle of a switchover", async (scenario) => {
    const { cluster, before: { primary, epoch } } = scenario;
    const target = await anyStandby(cluster);

    const switchover = post(primary, "/v1/switchover", { target: target.id });
    await until(async () => {
      const current = await cluster.explain();
      assert(current.phase !== "running" || current.epoch > epoch);
    }, { what: "the switchover has begun", longestPauseMs: 5 });
    await target.kill();
    await switchover;

    await untilFailedOver(scenario);
    target.restart();
  }],

  ["a primary that crashes while failover is paused restarts in place (R23, R39)", async ({ cluster, before }) => {
    const standby = await anyStandby(cluster);
    okValue(await post(standby, "/v1/pause", {}));

    crashPostmaster(before.primary);

    const after = await cluster.untilWritable(before.epoch);
    const [latest] = await cluster.history();
    assertEquals(after.primary, before.primary);
    assertEquals(latest?.kind, "restart");

    okValue(await post(standby, "/v1/resume", {}));
  }],
];
