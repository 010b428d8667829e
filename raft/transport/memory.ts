/**
 * A `RaftTransport` for nodes in one process, for tests and examples. Messages are delivered asynchronously and in
 * order. A stopped node is reported as down, whereas an isolated one only stops receiving and sending.
 *
 * @module
 */
import type { Message, NodeId } from "../core/mod.ts";
import type { RaftTransport, TransportEvents } from "../ports.ts";

/** An in-process network of nodes. */
export interface MemoryNetwork {
  /** Creates the transport of a node. */
  transport(id: NodeId): RaftTransport;
  /** Partitions a node off, or reconnects it. Its messages are dropped, but it is not reported as down. */
  isolate(id: NodeId, isolated: boolean): void;
}

/**
 * Creates a network inside this process.
 *
 * @returns The network, without nodes.
 *
 * @example Usage
 * ```ts
 * import { createMemoryNetwork } from "./memory.ts";
 *
 * const network = createMemoryNetwork();
 * const transport = network.transport(1);
 * await transport.start({ message() {}, gone() {}, present() {} });
 * await transport.stop();
 * ```
 */
export function createMemoryNetwork(): MemoryNetwork {
  // The nodes that are running.
  const nodes = new Map<NodeId, TransportEvents>();
  const isolated = new Set<NodeId>();
  const canReach = (from: NodeId, to: NodeId): boolean => !isolated.has(from) && !isolated.has(to);
  const reachablePeers = (id: NodeId): TransportEvents[] =>
    [...nodes].filter(([other]) => other !== id && canReach(id, other)).map(([, events]) => events);
  return {
    transport: (id) => ({
      start(events): Promise<void> {
        nodes.set(id, events);
        for (const peer of reachablePeers(id)) queueMicrotask(() => peer.present(id));
        return Promise.resolve();
      },
      send(message: Message): void {
        queueMicrotask(() => {
          if (!nodes.has(id) || !canReach(id, message.to)) return;
          nodes.get(message.to)?.message(message);
        });
      },
      // Nodes are found by ID, so their addresses are not needed.
      setPeers(): void {},
      probe(peer): void {
        queueMicrotask(() => {
          // As on a real network, a partition hides that a peer has stopped.
          const isDown = canReach(id, peer) && !nodes.has(peer);
          const events = nodes.get(id);
          if (isDown) events?.gone(peer);
          else events?.present(peer);
        });
      },
      stop(): Promise<void> {
        nodes.delete(id);
        for (const peer of reachablePeers(id)) queueMicrotask(() => peer.gone(id));
        return Promise.resolve();
      },
    }),
    isolate(id, isIsolated): void {
      if (isIsolated) isolated.add(id);
      else isolated.delete(id);
    },
  };
}
