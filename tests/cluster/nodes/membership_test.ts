/**
 * Tests joining, removal and rejection of Raft members, on nodes without PostgreSQL.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists, present } from "../../../base/mod.ts";
import { AUTO_TLS_DIRECTORY } from "../../../server/platform/config/derived_defaults.ts";
import type { NodeJson } from "../../../server/status/schemas.ts";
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
import { MEMBERS } from "../../wording/patterns/members.ts";
import { RECOVER } from "../../wording/patterns/recover.ts";

/** Waits until `observer` lists node `id` in a state that satisfies `predicate`. */
async function untilMember(
  observer: ClusterNode,
  id: number,
  predicate: (member: NodeJson) => boolean,
): Promise<NodeJson> {
  return await until(async () => {
    const members = await getMembers(observer);
    return members.find((member) => member.id === id && predicate(member)) ?? null;
  }, { what: `node ${observer.id} sees node ${id} as expected` });
}

Deno.test("a member whose disk was wiped rejoins as a new incarnation, and is promoted to voter", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const wiped = present(cluster.nodes.find((node) => node !== leader), "node");
    okValue(await leader.client.put("a", "kept"));
    const before = await untilMember(leader, wiped.id, () => true);

    await wiped.kill();
    await Deno.remove(wiped.directory, { recursive: true });
    wiped.restart();
    await wiped.ready();

    const after = await untilMember(leader, wiped.id, ({ role }) => role === "voter");
    assert(after.incarnation !== before.incarnation);
    assertMatch(wiped.process().output(), MEMBERS.joining);
    const read = okValue(await wiped.client.get("a"));
    assertEquals(read?.value, "kept");

    // Its vote counts: without the third member, it is needed for the quorum.
    const third = present(cluster.nodes.find((node) => node !== leader && node !== wiped), "node");
    await third.kill();
    await until(async () => (await wiped.client.put("a", "2")).kind === "ok" || null, {
      what: "the remaining two nodes commit",
    });

    await wiped.terminate();
    wiped.restart();
    await wiped.ready();
    assertEquals((await getMembers(wiped)).length, 3);
  }));

Deno.test("a node that joins and is then removed reports its removal, and rejects writes", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    okValue(await leader.client.put("a", "1"));
    const peers = cluster.nodes.map(({ raft }) => raft).join(",");

    const fourth = cluster.add(4, { "cluster-join": peers, "node-name": "late" });
    await fourth.ready();

    const member = await untilMember(leader, 4, ({ role, name }) => role === "voter" && name === "late");
    assertEquals(member.leader, false);
    assertEquals(okValue(await fourth.client.get("a"))?.value, "1");
    okValue(await fourth.client.put("a", "2"));

    okValue(await fourth.client.request("DELETE", "/v1/nodes/4"));

    await until(async () => (await getStatus(fourth)).state === "removed" || null, {
      what: "the node knows that it was removed",
    });
    assertMatch(await unreadyReason(fourth), /The node was removed from the cluster/);
    assertMatch((await getStatus(fourth)).waiting_for ?? "", /was removed.*pgraft rejoin/);
    assertMatch(fourth.output(), MEMBERS.nodeRemoved);
    const put = await fourth.client.put("a", "3", { timeoutMs: 10_000 });
    assert(put.kind === "refused", JSON.stringify(put));
    assertEquals((await getMembers(leader)).map(({ id }) => id), [1, 2, 3]);

    // The removal survives a restart.
    assertEquals(await fourth.terminate(), 0);
    fourth.restart();
    await untilLogged(fourth, MEMBERS.servingAfterRemoval);
    assertMatch(await unreadyReason(fourth), /removed/);
    assertEquals((await getMembers(leader)).map(({ id }) => id), [1, 2, 3]);
    assertEquals(await fourth.terminate(), 0);

    // Without its Raft directory it joins anew, and its former removal no longer permits a wipe.
    await Deno.remove(`${fourth.directory}/raft`, { recursive: true });
    fourth.restart();
    await fourth.ready();
    const run = await localCommandOf(fourth);
    assertMatch((await run("wipe --yes")).text, RECOVER.nothingDeleted);
  }));

Deno.test(
  "a node with the wrong secret, cluster name or data directory is rejected, and reports why",
  () =>
    withCluster({}, async (cluster) => {
      const [node1, node2] = cluster.nodes;
      assert(node1 && node2);
      const peers = cluster.nodes.map(({ raft }) => raft).join(",");
      const secret = join(node1.directory, "..", "another-secret");
      await Deno.writeTextFile(secret, crypto.randomUUID(), { mode: 0o600 });
      await chownToNodeUser(secret);

      const cases: [mismatch: string, flags: Record<string, string | null>, error: RegExp][] = [
        [
          "secret",
          { "cluster-secret-file": secret },
          /Requesting to join through \S+: .*the cluster secrets do not match/,
        ],
        [
          "name",
          { "cluster-name": "another" },
          /Requesting to join through \S+: .*the peer belongs to another cluster/,
        ],
      ];
      for (const [index, [what, flags, pattern]] of cases.entries()) {
        const joiner = cluster.add(10 + index, { "cluster-join": peers, ...flags });
        await untilLogged(joiner, pattern);
        const { state, waiting_for } = await getStatus(joiner);
        assertEquals(state, "joining", what);
        assertMatch(waiting_for ?? "", pattern);
        assertMatch(await unreadyReason(joiner), pattern);
        assertEquals(await joiner.terminate(), 0);
      }

      // An initial member with the wrong secret cannot bootstrap either.
      await node2.kill();
      const members = cluster.nodes.slice(0, 3).map(({ id, raft }) => `${id}@${raft}`).join(",");
      const initialMember = cluster.add(2, {
        "cluster-members": members,
        "cluster-secret-file": secret,
        "node-data-dir": `${node2.directory}-fresh`,
        "raft-listen": node2.raft,
      });
      await untilLogged(
        initialMember,
        /Waiting for node 1, 3 to bootstrap the cluster; .*the cluster secrets do not match/,
      );
      assertEquals((await getStatus(initialMember)).state, "bootstrapping");
      assertEquals(await initialMember.terminate(), 0);

      // A node refuses to start on a data directory of another cluster.
      const foreign = cluster.add(2, {
        "cluster-join": node1.raft,
        "cluster-name": "another",
        "node-data-dir": node2.directory,
        "raft-auto-tls": "true",
      });
      assertEquals((await foreign.process().ended).code, 1);
      assertEquals(await pathExists(`${node2.directory}/${AUTO_TLS_DIRECTORY}`), false, "no certificate was created");
      assertMatch(
        foreign.output(),
        /belongs to node 2 of cluster \\?"pgraft_cluster\\?", not to node 2 of cluster \\?"another\\?"/,
      );

      node2.restart();
      await node2.ready();
      assertEquals((await getMembers(node1)).map(({ id }) => id), [1, 2, 3]);
    }),
);

Deno.test("initial members refuse to start without a secret, and explain how to create one", async () => {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-open-" });
  try {
    await using process = startProcess({
      name: "open",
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

    assertEquals((await process.ended).code, 2);
    assertMatch(
      process.output(),
      /cluster\.secret_file is empty .*openssl rand -hex 32, saved in a file with mode 600/,
    );
  } finally {
    await Deno.remove(directory, { recursive: true });
  }
});
