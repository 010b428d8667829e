import { type NewMember, type NodeId, RaftError, type RaftServer } from "../../raft/mod.ts";

/**
 * Bootstraps and starts a cluster of nodes in one process. Only starts them if they were bootstrapped before.
 *
 * @param servers The initial members, by id.
 * @param addresses Their peer addresses; an in-memory network needs none.
 * @throws {RaftError} If only some stores are empty. Those members lost their disks, and must be removed and added
 * again, never bootstrapped again.
 */
export async function bootstrapServers(
  servers: ReadonlyMap<NodeId, RaftServer>,
  addresses: ReadonlyMap<NodeId, string> = new Map(),
): Promise<void> {
  const members: NewMember[] = [];
  const empty: NodeId[] = [];
  for (const [id, server] of servers) {
    const { identity, isEmpty } = await server.initialize();
    const { incarnation } = identity;
    members.push({ id, incarnation, address: addresses.get(id) ?? "" });
    if (isEmpty) empty.push(id);
  }
  if (empty.length > 0 && empty.length < servers.size) {
    const message = `Members ${empty.join(", ")} are empty, the others are not; ` +
      "start the others, then remove and add the empty ones";
    throw new RaftError("bad_call", message);
  }
  for (const server of servers.values()) {
    if (empty.length > 0) await server.bootstrap(members);
    await server.start();
  }
}
