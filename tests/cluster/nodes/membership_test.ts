import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { pathExists, present } from "../../../base/mod.ts";
import { AUTO_TLS_DIRECTORY } from "../../../server/platform/config/derived_defaults.ts";
import type { NodeJson } from "../../../server/status/schemas.ts";
import {
  type ClusterNode,
  giveToNodes,
  okValue,
  RUN_PGRAFT,
  startProcess,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { getMembers, getStatus, unreadyReason, untilWritten } from "../../kits/nodes/node_kit.ts";
import { localCommandOf } from "../../kits/nodes/recover_kit.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";
import { RECOVER } from "../../wording/patterns/recover.ts";

async function untilMember(
  at: ClusterNode,
  id: number,
  holds: (member: NodeJson) => boolean,
): Promise<NodeJson> {
  return await until(async () => {
    const members = await getMembers(at);
    return members.find((member) => member.id === id && holds(member)) ?? null;
  }, { what: `node ${at.id} sees node ${id} as expected` });
}

Deno.test("a member whose disk was wiped comes back as a learner of a new incarnation and is promoted", () =>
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

    // Its vote counts: without the third member the two must be able to elect.
    const third = present(cluster.nodes.find((node) => node !== leader && node !== wiped), "node");
    await third.kill();
    await until(async () => (await wiped.client.put("a", "2")).kind === "ok" || null, { what: "the two write" });
    await wiped.terminate();
    wiped.restart();
    await wiped.ready();
    assertEquals((await getMembers(wiped)).length, 3);
  }));

Deno.test("a fourth node joins, is removed, says so, and takes no part any more", () =>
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

    // Also after it was started again.
    assertEquals(await fourth.terminate(), 0);
    fourth.restart();
    await untilWritten(fourth, MEMBERS.servingAfterRemoval);
    assertMatch(await unreadyReason(fourth), /removed/);
    assertEquals((await getMembers(leader)).map(({ id }) => id), [1, 2, 3]);
    assertEquals(await fourth.terminate(), 0);

    // Emptied by hand, it is a member again, and its old removal allows no wipe.
    await Deno.remove(`${fourth.directory}/raft`, { recursive: true });
    fourth.restart();
    await fourth.ready();
    const run = await localCommandOf(fourth);
    assertMatch((await run("wipe --yes")).text, RECOVER.nothingDeleted);
  }));

Deno.test(
  "a node with another secret, name or directory is turned away, and says why",
  () =>
    withCluster({}, async (cluster) => {
      const [one, two] = cluster.nodes;
      assert(one && two);
      const peers = cluster.nodes.map(({ raft }) => raft).join(",");
      const secret = join(one.directory, "..", "another-secret");
      await Deno.writeTextFile(secret, crypto.randomUUID(), { mode: 0o600 });
      await giveToNodes(secret);

      const cases: [string, Record<string, string | null>, RegExp][] = [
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
      for (const [at, [what, flags, pattern]] of cases.entries()) {
        const joiner = cluster.add(10 + at, { "cluster-join": peers, ...flags });
        await untilWritten(joiner, pattern);
        const { state, waiting_for } = await getStatus(joiner);
        assertEquals(state, "joining", what);
        assertMatch(waiting_for ?? "", pattern);
        assertMatch(await unreadyReason(joiner), pattern);
        assertEquals(await joiner.terminate(), 0);
      }

      // An initial member hears the same.
      await two.kill();
      const members = cluster.nodes.slice(0, 3).map(({ id, raft }) => `${id}@${raft}`).join(",");
      const firstNode = cluster.add(2, {
        "cluster-members": members,
        "cluster-secret-file": secret,
        "node-data-dir": `${two.directory}-fresh`,
        "raft-listen": two.raft,
      });
      await untilWritten(
        firstNode,
        /Waiting for node 1, 3 to bootstrap the cluster; .*the cluster secrets do not match/,
      );
      assertEquals((await getStatus(firstNode)).state, "bootstrapping");
      assertEquals(await firstNode.terminate(), 0);

      const foreign = cluster.add(2, {
        "cluster-join": one.raft,
        "cluster-name": "another",
        "node-data-dir": two.directory,
        "raft-auto-tls": "true",
      });
      assertEquals((await foreign.process().ended).code, 1);
      assertEquals(await pathExists(`${two.directory}/${AUTO_TLS_DIRECTORY}`), false, "it made no certificate there");
      assertMatch(
        foreign.output(),
        /belongs to node 2 of cluster \\?"pgraft_cluster\\?", not to node 2 of cluster \\?"another\\?"/,
      );

      two.restart();
      await two.ready();
      assertEquals((await getMembers(one)).map(({ id }) => id), [1, 2, 3]);
    }),
);

Deno.test("initial members without a secret refuse to start, also on one machine, and say how to make one", async () => {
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
