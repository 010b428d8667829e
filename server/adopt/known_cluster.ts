/**
 * What a stopped node knows about its cluster, from its own Raft log. It may be out of date, but needs no other member.
 *
 * @module
 */
import { type HostPort, messageOf, type NameOf, parseHostPort } from "../../base/mod.ts";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import type { Member } from "../../raft/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import { APPLY_TIMEOUT_MS, openAsSingleMember } from "../members/local/recovery.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { NodeMachine, type StatePart } from "../platform/state/machine.ts";
import { namesIn } from "../platform/state/member_table.ts";

/** What the node's own log says about its cluster, or why it can't be read. */
export type KnownCluster =
  | {
    readonly kind: "read";
    readonly state: ClusterState;
    readonly members: readonly Member[];
    readonly nameOf: NameOf;
  }
  | { readonly kind: "unreadable"; readonly why: string };

/** An address of another member. An ejection is refused while anything listens there. */
interface OtherAddress {
  /** Names the listener in error messages. */
  readonly what: string;
  readonly address: HostPort;
}

/**
 * Replays the stopped node's Raft log. Any failure is returned as a value, because an ejection must work with a damaged
 * log. The caller holds the lock of the node's directory.
 */
export async function readCluster(config: NodeConfig, parts: readonly StatePart[]): Promise<KnownCluster> {
  const machine = new NodeMachine(parts);
  try {
    await using resources = new AsyncDisposableStack();
    // As the only member, the node needs no quorum to apply its log. `former` is the real membership.
    const opened = resources.adopt(await openAsSingleMember(config, machine), (group) => group.close());
    // An empty read returns once the log has been applied to `machine`.
    await opened.raft.read(() => {}, { timeoutMs: APPLY_TIMEOUT_MS });
    return { kind: "read", state: machine.get(CLUSTER), members: opened.former.members, nameOf: namesIn(machine) };
  } catch (error) {
    return { kind: "unreadable", why: messageOf(error) };
  }
}

/** Lists the other members' addresses from the Raft log, or from the configuration file if the log is unreadable. */
export function listOtherAddresses(config: NodeConfig, cluster: KnownCluster): OtherAddress[] {
  const isOther = ({ id }: { readonly id: number }): boolean => id !== config.node.id;
  if (cluster.kind === "unreadable") {
    const initial = config.cluster.members.filter(isOther).map(({ address }) => address);
    const addresses = [...initial, ...config.cluster.join];
    return addresses.map((address) => ({ what: "a node", address }));
  }

  const { members, state, nameOf } = cluster;
  const addresses: OtherAddress[] = [];
  for (const member of members.filter(isOther)) {
    const address = parseHostPort(member.address);
    if (address) addresses.push({ what: `pgraft on ${nameOf(member.id)}`, address });
  }
  // PostgreSQL can outlive its agent, so it is probed separately.
  for (const { id, host, port } of [...state.members.values()].filter(isOther)) {
    addresses.push({ what: `PostgreSQL on ${nameOf(id)}`, address: { host, port } });
  }
  return addresses;
}
