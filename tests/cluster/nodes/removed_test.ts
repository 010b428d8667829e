import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { present, systemClock } from "../../../base/mod.ts";
import {
  createHttpTransport,
  HandshakeRefusedError,
  type HttpTransport,
  type KeyPair,
  type ListedMember,
  signWith,
} from "../../../raft/transport/mod.ts";
import { generateClusterSecret } from "../../../server/members/credentials/secret.ts";
import { createPeerDialer } from "../../../server/platform/peers/dialer.ts";
import { freePort } from "../../kits/base/ports.ts";
import { type ClusterNode, type NodeCluster, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { getMembers, getStatus, untilWritten } from "../../kits/nodes/node_kit.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";

/** What is on the disk of a machine that was a member. */
interface Loot {
  readonly secret: Uint8Array;
  readonly pairs: readonly KeyPair[];
  /** The members that it knew, by their numbers. */
  readonly members: ReadonlyMap<number, ListedMember>;
}

/** As whom it comes back. */
interface Pose {
  readonly id: number;
  readonly incarnation: number;
  /** The configuration that it says it belongs to. */
  readonly index: number;
}

async function pairsOf({ directory }: ClusterNode): Promise<KeyPair[]> {
  const keys = await Deno.readTextFile(join(directory, "member_keys.json"));
  return JSON.parse(keys).pairs;
}

async function lootOf(cluster: NodeCluster, node: ClusterNode): Promise<Loot> {
  const secret = await Deno.readTextFile(join(node.directory, "..", "secret"));
  const members = new Map<number, ListedMember>();
  for (const { id, incarnation } of await getMembers(node)) {
    const [pair] = await pairsOf(cluster.node(id));
    members.set(id, { incarnation, key: present(pair, "a key").publicKey });
  }
  return { secret: new TextEncoder().encode(secret.trim()), pairs: await pairsOf(node), members };
}

/** Runs with a program that has the loot and is no node. */
async function withImpostor(
  { secret, pairs, members }: Loot,
  { id, incarnation, index }: Pose,
  run: (impostor: HttpTransport, refusals: string[]) => Promise<void>,
): Promise<void> {
  const refusals: string[] = [];
  const impostor = createHttpTransport({
    nodeId: id,
    incarnation,
    clusterId: "pgraft_cluster",
    secret,
    keys: {
      memberOf: (id) => members.get(id) ?? null,
      index: () => index,
      ownIndex: () => index,
      isCommitted: () => true,
      sign: (data) => signWith(pairs, data),
      onUnknownPeer: () => {},
    },
    listen: { host: "127.0.0.1", port: freePort() },
    wire: createPeerDialer({
      clock: systemClock(),
      tls: null,
      onTlsFailure: () => {},
      onListening: () => {},
    }),
    onRefused: (_peer, reason) => refusals.push(reason),
  });
  await impostor.start({ message: () => {}, gone: () => {}, present: () => {} });
  try {
    await run(impostor, refusals);
  } finally {
    await impostor.stop();
  }
}

async function reasonOf(asked: Promise<unknown>): Promise<string> {
  try {
    return JSON.stringify(await asked);
  } catch (error) {
    assert(error instanceof HandshakeRefusedError, String(error));
    return error.reason;
  }
}

/** What a member answers to everything that can be asked of it: a copy, a request, who the members are, a stream. */
async function answersTo(
  impostor: HttpTransport,
  refusals: string[],
  { id, raft: address }: ClusterNode,
  { id: ownId, incarnation }: Pose,
): Promise<string[]> {
  const feed = async (): Promise<void> => {
    const pieces = impostor.download({ id, address }, `clone-${ownId}-0`, { idleTimeoutMs: 5000 });
    for await (const _piece of pieces);
  };
  const call = async (name: string, value: unknown): Promise<unknown> => {
    const body = new TextEncoder().encode(JSON.stringify(value));
    const answer = await impostor.call({ id, address }, name, body, { timeoutMs: 5000 });
    return JSON.parse(new TextDecoder().decode(answer)).code;
  };
  const request = { kind: "remove", id: 2, force: true };
  const join = { kind: "join", id: ownId, incarnation, address: "127.0.0.1:7777", key: "k" };
  impostor.setPeers(new Map([[id, address]]));
  const stream = until(() => refusals[0] ?? null, { what: "it is refused" });
  return [
    await reasonOf(feed()),
    await reasonOf(call("membership", { request, mayForward: true })),
    await reasonOf(call("membership", { request: join, mayForward: true })),
    await reasonOf(call("members", {})),
    await stream,
  ];
}

async function configurationIndexOf({ client }: ClusterNode): Promise<number> {
  const answer = okValue(await client.request("GET", "/v1/nodes"));
  return (answer as { configuration_index: number }).configuration_index;
}

Deno.test("a removed machine gains no access with the files on its disk, under any name", () =>
  withCluster(
    { prepare: (root) => Deno.writeTextFile(join(root, "secret"), generateClusterSecret()) },
    async (cluster) => {
      const leader = await cluster.leader();
      const [other, removed] = cluster.nodes.filter((node) => node !== leader);
      assert(other && removed);
      const loot = await lootOf(cluster, removed);
      const members = await getMembers(leader);
      const incarnationOf = (id: number): number =>
        present(members.find((one) => one.id === id), `node ${id}`).incarnation;
      const index = await configurationIndexOf(leader);

      okValue(await leader.client.request("DELETE", `/v1/nodes/${removed.id}`));

      await untilWritten(removed, MEMBERS.nodeRemoved);
      assertEquals((await getStatus(removed)).state, "removed");
      await removed.kill();
      const poses: [string, Pose, string[]][] = [
        ["as itself", { id: removed.id, incarnation: incarnationOf(removed.id), index }, Array(5).fill("removed")],
        [
          "as another member",
          { id: other.id, incarnation: incarnationOf(other.id), index },
          Array(5).fill("wrong_key"),
        ],
        [
          "as a new node",
          { id: 777, incarnation: 1, index: 0 },
          // The secret that it knows is not the cluster's any more.
          Array(5).fill("wrong_secret"),
        ],
      ];
      for (const [what, pose, want] of poses) {
        await withImpostor(loot, pose, async (impostor, refusals) => {
          const answers = await answersTo(impostor, refusals, leader, pose);
          assertEquals(answers, want, what);
        });
      }
      assertEquals((await getMembers(leader)).length, 2);
    },
  ));

/** Changes all that a member can know of the others while it is away. */
async function changeEverything(cluster: NodeCluster, away: ClusterNode): Promise<ClusterNode> {
  const [one] = cluster.up();
  assert(one);
  const peers = cluster.up().map(({ raft }) => raft).join(",");
  const late = cluster.add(4, { "cluster-join": peers });
  await late.ready();
  await until(async () => (await getMembers(one)).some(({ id, role }) => id === 4 && role === "voter") || null, {
    what: "the new member votes",
  });
  okValue(await one.client.request("POST", "/v1/transfer", { target: 4 }));
  okValue(await late.client.put("while", `${away.id} was away`));
  return late;
}

Deno.test(
  "a member that was away while another joined and became the leader comes back",
  () =>
    withCluster({}, async (cluster) => {
      const away = present(cluster.nodes[2], "node 3");
      okValue(await away.client.put("before", "1"));
      await away.kill();

      const leader = await changeEverything(cluster, away);

      away.restart();
      await away.ready();
      await until(async () => okValue(await away.client.get("while"))?.value === "3 was away" || null, {
        what: "it has what was written meanwhile",
      });
      assertEquals((await cluster.leader()).id, leader.id);
      assertEquals((await getMembers(away)).length, 4);
    }),
);
