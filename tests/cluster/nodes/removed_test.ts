/**
 * Tests that a removed member's credentials are worthless, and that an absent member's remain valid.
 *
 * @module
 */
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
import { getMembers, getStatus, untilLogged } from "../../kits/nodes/node_kit.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";

/** How many requests `tryAllRequests()` makes. */
const REQUEST_COUNT = 5;

/** What is on the disk of a machine that was a member. */
interface StolenCredentials {
  readonly secret: Uint8Array;
  readonly pairs: readonly KeyPair[];
  /** The members that it knew, by ID. */
  readonly members: ReadonlyMap<number, ListedMember>;
}

/** The identity that the impostor claims. */
interface Identity {
  readonly id: number;
  readonly incarnation: number;
  /** The log index of the membership configuration that it claims to belong to. */
  readonly index: number;
}

async function readKeyPairs({ directory }: ClusterNode): Promise<KeyPair[]> {
  const keys = await Deno.readTextFile(join(directory, "member_keys.json"));
  return JSON.parse(keys).pairs;
}

async function stealCredentials(cluster: NodeCluster, node: ClusterNode): Promise<StolenCredentials> {
  const secret = await Deno.readTextFile(join(node.directory, "..", "secret"));
  const members = new Map<number, ListedMember>();
  for (const { id, incarnation } of await getMembers(node)) {
    const [pair] = await readKeyPairs(cluster.node(id));
    members.set(id, { incarnation, key: present(pair, "a key").publicKey });
  }
  return { secret: new TextEncoder().encode(secret.trim()), pairs: await readKeyPairs(node), members };
}

/** Runs a function with a bare transport that authenticates with stolen credentials. */
async function withImpostor(
  { secret, pairs, members }: StolenCredentials,
  { id, incarnation, index }: Identity,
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

async function refusalReasonOf(request: Promise<unknown>): Promise<string> {
  try {
    return JSON.stringify(await request);
  } catch (error) {
    assert(error instanceof HandshakeRefusedError, String(error));
    return error.reason;
  }
}

/** Tries a download, a removal, a join, a member listing and a stream. Returns why each was refused. */
async function tryAllRequests(
  impostor: HttpTransport,
  refusals: string[],
  { id, raft: address }: ClusterNode,
  { id: ownId, incarnation }: Identity,
): Promise<string[]> {
  const download = async (): Promise<void> => {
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
  const stream = until(() => refusals[0] ?? null, { what: "the stream is refused" });

  return [
    await refusalReasonOf(download()),
    await refusalReasonOf(call("membership", { request, mayForward: true })),
    await refusalReasonOf(call("membership", { request: join, mayForward: true })),
    await refusalReasonOf(call("members", {})),
    await stream,
  ];
}

async function configurationIndexOf({ client }: ClusterNode): Promise<number> {
  const answer = okValue(await client.request("GET", "/v1/nodes"));
  return (answer as { configuration_index: number }).configuration_index;
}

Deno.test("a removed machine cannot authenticate with the files on its disk, under any identity", () =>
  withCluster(
    { prepare: (root) => Deno.writeTextFile(join(root, "secret"), generateClusterSecret()) },
    async (cluster) => {
      const leader = await cluster.leader();
      const [other, removed] = cluster.nodes.filter((node) => node !== leader);
      assert(other && removed);
      const credentials = await stealCredentials(cluster, removed);
      const members = await getMembers(leader);
      const incarnationOf = (id: number): number =>
        present(members.find((member) => member.id === id), `node ${id}`).incarnation;
      const index = await configurationIndexOf(leader);

      okValue(await leader.client.request("DELETE", `/v1/nodes/${removed.id}`));

      await untilLogged(removed, MEMBERS.nodeRemoved);
      assertEquals((await getStatus(removed)).state, "removed");
      await removed.kill();

      const cases: [description: string, identity: Identity, reasons: string[]][] = [
        [
          "as itself",
          { id: removed.id, incarnation: incarnationOf(removed.id), index },
          Array(REQUEST_COUNT).fill("removed"),
        ],
        [
          "as another member",
          { id: other.id, incarnation: incarnationOf(other.id), index },
          Array(REQUEST_COUNT).fill("wrong_key"),
        ],
        [
          "as a new node",
          { id: 777, incarnation: 1, index: 0 },
          // The removal has rotated the cluster secret.
          Array(REQUEST_COUNT).fill("wrong_secret"),
        ],
      ];
      for (const [what, identity, expected] of cases) {
        await withImpostor(credentials, identity, async (impostor, refusals) => {
          const answers = await tryAllRequests(impostor, refusals, leader, identity);
          assertEquals(answers, expected, what);
        });
      }
      assertEquals((await getMembers(leader)).length, 2);
    },
  ));

/** Adds node 4, transfers the leadership to it, and writes a key through it. */
async function addNodeAndMakeItLeader(cluster: NodeCluster, away: ClusterNode): Promise<ClusterNode> {
  const [member] = cluster.up();
  assert(member);
  const peers = cluster.up().map(({ raft }) => raft).join(",");
  const newcomer = cluster.add(4, { "cluster-join": peers });
  await newcomer.ready();
  await until(async () => (await getMembers(member)).some(({ id, role }) => id === 4 && role === "voter") || null, {
    what: "the new member votes",
  });

  okValue(await member.client.request("POST", "/v1/transfer", { target: 4 }));
  okValue(await newcomer.client.put("while", `${away.id} was away`));
  return newcomer;
}

Deno.test(
  "a member catches up under a leader that joined while it was down",
  () =>
    withCluster({}, async (cluster) => {
      const away = present(cluster.nodes[2], "node 3");
      okValue(await away.client.put("before", "1"));
      await away.kill();

      const leader = await addNodeAndMakeItLeader(cluster, away);

      away.restart();
      await away.ready();

      await until(async () => okValue(await away.client.get("while"))?.value === "3 was away" || null, {
        what: "the member has the write that it missed",
      });
      assertEquals((await cluster.leader()).id, leader.id);
      assertEquals((await getMembers(away)).length, 4);
    }),
);
