import { createMemoryLogStore, type RaftServer } from "../../../raft/mod.ts";
import type { HttpTransport } from "../../../raft/transport/mod.ts";
import { Node } from "../../../server/node.ts";
import { openCredentials } from "../../../server/platform/tls/credentials.ts";
import type { LocalNode } from "../../../server/platform/local_node.ts";
import { NO_HOST } from "../../../server/platform/node_host.ts";
import { encodePartOperation } from "../../../server/platform/state/envelope.ts";
import { NEWEST_LEVEL } from "../../../server/platform/state/level.ts";
import { LEVEL, NodeMachine, type StatePart } from "../../../server/platform/state/machine.ts";
import { type Proposer, proposerOf } from "../../../server/platform/state/propose.ts";
import type { BridgeContext } from "../../../server/sql/functions/context.ts";
import { configFrom } from "./config/config_kit.ts";

const FLAGS = [
  "--node-id=1",
  "--node-name=node1",
  "--node-data-dir=/nonexistent/pgraft",
  "--cluster-name=test",
  "--cluster-members=1@127.0.0.1:7400",
  "--raft-listen=127.0.0.1:7400",
  "--api-listen=127.0.0.1:7401",
  "--postgresql-managed=false",
];

/** A witness with all its features and a log in memory. It has opened no file and no port, and hears no peer. */
export async function idleNode(flags: readonly string[] = []): Promise<Node> {
  const config = await configFrom({
    args: [...FLAGS.filter((flag) => !flags.some((one) => one.split("=")[0] === flag.split("=")[0])), ...flags],
  });
  const credentials = await openCredentials(config);
  const node = new Node({ config, version: "1.2.3", credentials, host: NO_HOST, store: createMemoryLogStore() }, null);
  callPeersBy(node.local, () => Promise.reject(new Error("It stays alone")));
  return node;
}

/** Replaces a node's peer port by a function that answers its calls. */
export function callPeersBy({ peers }: LocalNode, call: HttpTransport["call"]): void {
  const http: Partial<HttpTransport> = {
    call,
    send: () => {},
    setPeers: () => {},
    probe: () => {},
    stats: () => new Map(),
  };
  Object.defineProperty(peers, "http", { value: http, configurable: true });
}

/** Makes a node run as a member of a Raft group that the test supplies. Returns its features. */
export function runOn({ local, sql }: Node, raft: Partial<RaftServer>): BridgeContext {
  local.lifecycle.enter("running");
  Object.assign(local, { raft, internal: proposerOn(raft) });
  return sql.context;
}

/** Proposes to a Raft group that the test supplies, in a cluster that has its feature level. */
export function proposerOn(raft: Partial<RaftServer>): Proposer {
  const machine = new NodeMachine([]);
  applyTo(machine, LEVEL, NEWEST_LEVEL);
  return proposerOf(raft as RaftServer, machine);
}

/** Applies a command as the next entry, and returns its result. */
export function applyTo<S, C, R>(machine: NodeMachine, part: StatePart<S, C, R>, command: NoInfer<C>): R {
  const data = encodePartOperation({ part: part.id, idempotencyKey: null, data: part.commands.encode(command) });
  return part.results.decode(machine.applyOperation({ kind: "custom", data }, machine.getLastAppliedIndex() + 1));
}
