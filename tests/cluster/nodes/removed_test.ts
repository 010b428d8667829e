/**
 * Tests that a removed member's credentials are worthless, and that an absent member's remain valid.
 *
 * A member authenticates to its peers with its own key pair, and a joining node with the cluster's secret. A member's
 * incarnation is a random number that identifies its data directory. The impostor is a bare Raft transport that uses
 * the files of a removed member. Each cluster starts with three nodes, and a test's steps share it and run in order.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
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
import { step } from "../../kits/steps.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";

const REQUEST_TIMEOUT_MS = 5000;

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
  /** The log index of the membership configuration that it claims to belong to; 0 for none. */
  readonly configurationIndex: number;
}

interface Impostor extends AsyncDisposable {
  readonly identity: Identity;
  readonly transport: HttpTransport;
  /** The reasons for which its handshakes were refused, in order. */
  readonly refusals: readonly string[];
}

/** Gives the cluster a secret as pgraft generates it. Only such a secret is rotated when a member is removed. */
function writeGeneratedSecret(root: string): Promise<void> {
  return Deno.writeTextFile(join(root, "secret"), generateClusterSecret());
}

Deno.test("a removed machine", (t) =>
  withCluster({ prepare: writeGeneratedSecret }, async (cluster) => {
    const leader = await cluster.leader();
    const [other, removed] = cluster.nodes.filter((node) => node !== leader);
    assert(other && removed);
    const credentials = await stealCredentials(cluster, removed);
    const ownIdentity = await identityOf(removed, leader);
    const otherIdentity = await identityOf(other, leader);

    await step(t, "learns of its removal", async () => {
      okValue(await leader.client.request("DELETE", `/v1/nodes/${removed.id}`));

      await untilLogged(removed, MEMBERS.nodeRemoved);
      assertEquals((await getStatus(removed)).state, "removed");
    });

    await removed.kill();

    await step(t, "cannot authenticate as itself", async () => {
      await using impostor = await startImpostor(credentials, ownIdentity);

      await assertAllRequestsRefused(impostor, leader, "removed");
    });

    await step(t, "cannot authenticate as another member, whose private key it lacks", async () => {
      await using impostor = await startImpostor(credentials, otherIdentity);

      await assertAllRequestsRefused(impostor, leader, "wrong_key");
    });

    await step(t, "cannot authenticate as a new node, because the removal has rotated the secret", async () => {
      // The ID and the incarnation are arbitrary, and belong to no member.
      await using impostor = await startImpostor(credentials, { id: 777, incarnation: 1, configurationIndex: 0 });

      await assertAllRequestsRefused(impostor, leader, "wrong_secret");
    });

    await step(t, "has not changed the membership with these attempts", async () => {
      // The three initial members, less the removed one.
      assertEquals((await getMembers(leader)).length, 2);
    });
  }));

/** Adds node 4, and transfers the leadership to it. */
async function addNewLeader(cluster: NodeCluster): Promise<ClusterNode> {
  const member = present(cluster.up()[0], "a running member");
  const peers = cluster.up().map(({ raft }) => raft).join(",");
  const newcomer = cluster.add(4, { "cluster-join": peers });
  await newcomer.ready();
  await until(async () => {
    const members = await getMembers(member);
    assertEquals(members.find(({ id }) => id === newcomer.id)?.role, "voter");
  }, { what: "the new member votes" });
  okValue(await member.client.request("POST", "/v1/transfer", { target: newcomer.id }));
  return newcomer;
}

Deno.test("a member catches up under a leader that joined while it was down", () =>
  withCluster({}, async (cluster) => {
    const absent = cluster.node(3);
    okValue(await absent.client.put("before", "1"));
    await absent.kill();
    const newLeader = await addNewLeader(cluster);
    okValue(await newLeader.client.put("while", "3 was away"));

    absent.restart();
    await absent.ready();

    await until(async () => assertEquals(okValue(await absent.client.get("while"))?.value, "3 was away"), {
      what: "the member has the write that it missed",
    });
    assertEquals((await cluster.leader()).id, newLeader.id);
    // The three initial members and the new leader.
    assertEquals((await getMembers(absent)).length, 4);
  }));

async function readKeyPairs({ directory }: ClusterNode): Promise<KeyPair[]> {
  const keys = await Deno.readTextFile(join(directory, "member_keys.json"));
  return JSON.parse(keys).pairs;
}

async function stealCredentials(cluster: NodeCluster, node: ClusterNode): Promise<StolenCredentials> {
  const secret = await Deno.readTextFile(node.secretFile);
  const members = new Map<number, ListedMember>();
  for (const { id, incarnation } of await getMembers(node)) {
    const [pair] = await readKeyPairs(cluster.node(id));
    members.set(id, { incarnation, key: present(pair, "a key").publicKey });
  }
  return { secret: new TextEncoder().encode(secret.trim()), pairs: await readKeyPairs(node), members };
}

/** Returns a member's true identity, as the leader knows it now. */
async function identityOf({ id }: ClusterNode, leader: ClusterNode): Promise<Identity> {
  const { incarnation } = present((await getMembers(leader)).find((member) => member.id === id), `node ${id}`);
  const { configuration_index } = await leader.client.read<{ configuration_index: number }>("/v1/nodes");
  return { id, incarnation, configurationIndex: configuration_index };
}

async function startImpostor({ secret, pairs, members }: StolenCredentials, identity: Identity): Promise<Impostor> {
  const refusals: string[] = [];
  const transport = createHttpTransport({
    nodeId: identity.id,
    incarnation: identity.incarnation,
    clusterId: "pgraft_cluster",
    secret,
    keys: {
      memberOf: (id) => members.get(id) ?? null,
      index: () => identity.configurationIndex,
      ownIndex: () => identity.configurationIndex,
      isCommitted: () => true,
      sign: (data) => signWith(pairs, data),
      onUnknownPeer: () => {},
    },
    listen: { host: "127.0.0.1", port: freePort() },
    wire: createPeerDialer({ clock: systemClock(), tls: null, onTlsFailure: () => {}, onListening: () => {} }),
    onRefused: (_peer, reason) => refusals.push(reason),
  });
  await transport.start({ message: () => {}, gone: () => {}, present: () => {} });
  return { identity, transport, refusals, [Symbol.asyncDispose]: () => transport.stop() };
}

/**
 * Tries each kind of request that peers make, and asserts that `member` refuses all for `reason`. Their contents are
 * arbitrary, because the refusal comes at the handshake.
 */
async function assertAllRequestsRefused(impostor: Impostor, member: ClusterNode, reason: string): Promise<void> {
  const { identity: { id, incarnation }, transport, refusals } = impostor;
  const peer = { id: member.id, address: member.raft };
  const call = (name: string, body: object): Promise<unknown> =>
    transport.call(peer, name, new TextEncoder().encode(JSON.stringify(body)), { timeoutMs: REQUEST_TIMEOUT_MS });
  const changeMembership = (request: object): Promise<unknown> => call("membership", { request, mayForward: true });
  const requests = {
    "a download of the database": () =>
      Array.fromAsync(transport.download(peer, `clone-${id}-0`, { idleTimeoutMs: REQUEST_TIMEOUT_MS })),
    "the removal of a member": () => changeMembership({ kind: "remove", id: 2, force: true }),
    "a join": () => changeMembership({ kind: "join", id, incarnation, address: "127.0.0.1:7777", key: "k" }),
    "a listing of the members": () => call("members", {}),
  };

  // A transport asks each peer for its stream of Raft messages as soon as it knows the address.
  transport.setPeers(new Map([[peer.id, peer.address]]));
  for (const [name, send] of Object.entries(requests)) {
    const error = await assertRejects(send, HandshakeRefusedError);
    assertEquals(error.reason, reason, name);
  }
  const streamRefusal = await until(() => refusals[0] ?? null, { what: "the stream is refused" });
  assertEquals(streamRefusal, reason);
}
