/**
 * Tests joining, removal and rejection of Raft members, on nodes without PostgreSQL.
 *
 * Each cluster starts with nodes 1 to 3, and `cluster.add(id, flags)` starts another. A test's steps share a cluster
 * and run in order. A member's incarnation is a random number that identifies its data directory. `okValue()` throws
 * unless a request has succeeded, and `terminate()` sends SIGTERM and returns the exit code.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { pathExists } from "../../../base/mod.ts";
import { AUTO_TLS_DIRECTORY } from "../../../server/platform/config/derived_defaults.ts";
import type { NodeJson } from "../../../server/status/schemas.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
import {
  chownToNodeUser,
  type ClusterNode,
  okValue,
  RUN_PGRAFT,
  startProcess,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { getMembers, getStatus, unreadyReason, untilLogged } from "../../kits/nodes/node_kit.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import { step } from "../../kits/steps.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";
import { RECOVER } from "../../wording/patterns/recover.ts";

const EXIT_FAILURE = 1;
const EXIT_INVALID_CONFIGURATION = 2;

/** Waits until `observer` lists a member with all the `expected` properties, and returns it. */
function untilMember(observer: ClusterNode, expected: Partial<NodeJson>): Promise<NodeJson> {
  const isMatch = (member: NodeJson): boolean =>
    Object.entries(expected).every(([key, value]) => Reflect.get(member, key) === value);
  return until(async () => (await getMembers(observer)).find(isMatch) ?? null, {
    what: `node ${observer.id} lists ${JSON.stringify(expected)}`,
  });
}

async function memberIdsKnownTo(node: ClusterNode): Promise<number[]> {
  return (await getMembers(node)).map(({ id }) => id);
}

Deno.test("a member whose disk was wiped", (t) =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const [wiped, otherFollower] = cluster.nodes.filter((node) => node !== leader);
    assert(wiped && otherFollower);
    okValue(await leader.client.put("a", "kept"));

    await step(t, "rejoins as a voter with a new incarnation", async () => {
      const before = await untilMember(leader, { id: wiped.id });
      await wiped.kill();
      await Deno.remove(wiped.directory, { recursive: true });

      wiped.restart();
      await wiped.ready();

      const after = await untilMember(leader, { id: wiped.id, role: "voter" });
      assertNotEquals(after.incarnation, before.incarnation);
      assertMatch(wiped.process().output(), MEMBERS.joining);
    });

    await step(t, "has the cluster's data again", async () => {
      assertEquals(okValue(await wiped.client.get("a"))?.value, "kept");
    });

    await step(t, "counts toward the quorum", async () => {
      // The leader now needs the wiped node for a majority.
      await otherFollower.kill();

      await until(async () => okValue(await wiped.client.put("a", "2")), { what: "the remaining two nodes commit" });
    });

    await step(t, "is still one of three members after a restart", async () => {
      await wiped.terminate();
      wiped.restart();
      await wiped.ready();

      assertEquals((await getMembers(wiped)).length, 3);
    });
  }));

Deno.test("a fourth node", (t) =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    okValue(await leader.client.put("a", "1"));
    const peers = cluster.nodes.map(({ raft }) => raft).join(",");
    const fourth = cluster.add(4, { "cluster-join": peers, "node-name": "late" });

    await step(t, "joins as a voting follower under its configured name", async () => {
      await fourth.ready();

      const member = await untilMember(leader, { id: 4, role: "voter", name: "late" });
      assertEquals(member.leader, false);
    });

    await step(t, "serves the cluster's key-value store", async () => {
      assertEquals(okValue(await fourth.client.get("a"))?.value, "1");
      okValue(await fourth.client.put("a", "2"));
    });

    await step(t, "reports its removal", async () => {
      okValue(await fourth.client.request("DELETE", "/v1/nodes/4"));

      await until(async () => assertEquals((await getStatus(fourth)).state, "removed"), {
        what: "the node knows that it was removed",
      });
      assertMatch(await unreadyReason(fourth), /The node was removed from the cluster/);
      assertMatch((await getStatus(fourth)).waiting_for ?? "", /was removed.*pgraft rejoin/);
      assertMatch(fourth.output(), MEMBERS.nodeRemoved);
      assertEquals(await memberIdsKnownTo(leader), [1, 2, 3]);
    });

    await step(t, "rejects writes after its removal", async () => {
      const result = await fourth.client.put("a", "3", { timeoutMs: 10_000 });

      assert(result.kind === "refused", JSON.stringify(result));
    });

    await step(t, "stays removed after a restart", async () => {
      assertEquals(await fourth.terminate(), 0);

      fourth.restart();

      await untilLogged(fourth, MEMBERS.servingAfterRemoval);
      assertMatch(await unreadyReason(fourth), /removed/);
      assertEquals(await memberIdsKnownTo(leader), [1, 2, 3]);
    });

    await step(t, "joins anew once its Raft directory is deleted", async () => {
      assertEquals(await fourth.terminate(), 0);
      await Deno.remove(`${fourth.directory}/raft`, { recursive: true });

      fourth.restart();

      await fourth.ready();
    });

    await step(t, "cannot then be wiped on the strength of its former removal", async () => {
      // The node is a member again, so `pgraft wipe`, run with its configuration, must not delete its data.
      const runPgraft = await localCommandOf(fourth);

      const { text } = await runPgraft("wipe --yes");

      assertMatch(text, RECOVER.nothingDeleted);
    });
  }));

/** Writes a secret that is not the cluster's next to a node's directory, and returns its path. */
async function writeWrongSecret({ directory }: ClusterNode): Promise<string> {
  const path = join(directory, "..", "another-secret");
  await Deno.writeTextFile(path, crypto.randomUUID(), { mode: 0o600 });
  await chownToNodeUser(path);
  return path;
}

/** Asserts that a node cannot join, and gives `reason` in its log, its status and its readiness check. */
async function assertStuckJoining(node: ClusterNode, reason: RegExp): Promise<void> {
  await untilLogged(node, reason);
  const status = await getStatus(node);
  assertEquals(status.state, "joining");
  assertMatch(status.waiting_for ?? "", reason);
  assertMatch(await unreadyReason(node), reason);
}

Deno.test("a misconfigured node", (t) =>
  withCluster({}, async (cluster) => {
    const node1 = cluster.node(1);
    const node2 = cluster.node(2);
    const peers = cluster.nodes.map(({ raft }) => raft).join(",");
    const initialMembers = cluster.nodes.map(({ id, raft }) => `${id}@${raft}`).join(",");
    const wrongSecretFile = await writeWrongSecret(node1);

    await step(t, "cannot join with the wrong secret", async () => {
      const node = cluster.add(10, { "cluster-join": peers, "cluster-secret-file": wrongSecretFile });

      await assertStuckJoining(node, /Requesting to join through \S+: .*the cluster secrets do not match/);
      assertEquals(await node.terminate(), 0);
    });

    await step(t, "cannot join with the wrong cluster name", async () => {
      const node = cluster.add(11, { "cluster-join": peers, "cluster-name": "another" });

      await assertStuckJoining(node, /Requesting to join through \S+: .*the peer belongs to another cluster/);
      assertEquals(await node.terminate(), 0);
    });

    // The next two steps start other nodes in the place of node 2.
    await node2.kill();

    await step(t, "cannot bootstrap as an initial member with the wrong secret", async () => {
      const node = cluster.add(2, {
        "cluster-members": initialMembers,
        "cluster-secret-file": wrongSecretFile,
        "node-data-dir": `${node2.directory}-fresh`,
        "raft-listen": node2.raft,
      });

      await untilLogged(node, /Waiting for node 1, 3 to bootstrap the cluster; .*the cluster secrets do not match/);
      assertEquals((await getStatus(node)).state, "bootstrapping");
      assertEquals(await node.terminate(), 0);
    });

    await step(t, "exits on another cluster's data directory, before it creates certificates there", async () => {
      const node = cluster.add(2, {
        "cluster-join": node1.raft,
        "cluster-name": "another",
        "node-data-dir": node2.directory,
        "raft-auto-tls": "true",
      });

      assertEquals((await node.process().ended).code, EXIT_FAILURE);
      assertMatch(
        node.output(),
        // "pgraft_cluster" is the default name. The log may escape the quotes.
        /belongs to node 2 of cluster \\?"pgraft_cluster\\?", not to node 2 of cluster \\?"another\\?"/,
      );
      assert(!await pathExists(`${node2.directory}/${AUTO_TLS_DIRECTORY}`));
    });

    await step(t, "leaves the cluster as it was", async () => {
      node2.restart();
      await node2.ready();

      assertEquals(await memberIdsKnownTo(node1), [1, 2, 3]);
    });
  }));

Deno.test("an initial member without a secret exits with advice on creating one", () =>
  withTempDirectory(async (directory) => {
    await using node = startProcess({
      name: "node",
      command: Deno.execPath(),
      args: [
        ...RUN_PGRAFT,
        "serve",
        "--node-id=1",
        `--node-data-dir=${directory}/data`,
        "--cluster-members=1@127.0.0.1:7400,2@127.0.0.1:7401",
        "--cluster-secret-file=",
        "--raft-listen=127.0.0.1:7400",
        "--postgresql-managed=false",
      ],
    });

    const { code } = await node.ended;

    assertEquals(code, EXIT_INVALID_CONFIGURATION);
    assertMatch(node.output(), /cluster\.secret_file is empty .*openssl rand -hex 32, saved in a file with mode 600/);
  }));
