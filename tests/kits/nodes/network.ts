import { present } from "../../../base/mod.ts";
import { NetworkNamespace } from "../base/network.ts";
import { hasProgram } from "../programs.ts";
import { startProcess } from "./process.ts";

/** The network namespace of one node. */
export interface Host {
  /** The host's IP address. */
  readonly address: string;
  /** The command prefix that runs a program in the namespace. */
  readonly enter: readonly string[];
}

/** A network of hosts that can be partitioned. This process can reach every host. */
export interface HostNetwork extends AsyncDisposable {
  /** The hosts in order of node id, starting with node 1. */
  readonly hosts: readonly Host[];
  /** Drops all packets from one host to another. The reverse direction stays open. */
  cut(from: number, to: number): Promise<void>;
  /** Drops packets in both directions. */
  cutApart(one: number, other: number): Promise<void>;
  /** Removes all partitions. */
  heal(): Promise<void>;
}

const PREFIX = "10.77.0";
const HUB = 254;
const TOOLS = ["ip", "nft", "nsenter", "unshare"];
/** Drops incoming packets whose source is in the set `from`. */
const PARTITION_FILTER = [
  "add table inet cut",
  "add set inet cut from { type ipv4_addr; }",
  "add chain inet cut in { type filter hook input priority 0; }",
  "add rule inet cut in ip saddr @from drop",
];

/** Returns whether tests can create networks. That requires Linux, root, iproute2 and nftables. */
export function canMakeNetworks(): boolean {
  return Deno.uid() === 0 && TOOLS.every(hasProgram);
}

/**
 * Runs a script in a private network namespace, which disappears when the script exits.
 *
 * @param script The script's path.
 * @returns Whether the script succeeded, and its output.
 */
export async function runInOwnNetwork(script: string): Promise<{ success: boolean; output: string }> {
  await using process = startProcess({
    name: script,
    command: "unshare",
    args: ["--net", Deno.execPath(), "run", "-A", script],
  });
  const { success } = await process.ended;
  return { success, output: process.output() };
}

/**
 * Creates a namespace per host and bridges them with this process. This process must already run in a private network
 * namespace.
 *
 * @returns The network. Disposal releases the namespaces.
 */
export async function startNetwork(size: number): Promise<HostNetwork> {
  await using stack = new AsyncDisposableStack();
  const hub = NetworkNamespace.current();
  await hub.createBridge(addressOf(HUB));
  const namespaces: NetworkNamespace[] = [];
  for (let id = 1; id <= size; id++) {
    const namespace = await NetworkNamespace.create(stack);
    await hub.attach(namespace, addressOf(id));
    await namespace.nft(...PARTITION_FILTER);
    namespaces.push(namespace);
  }
  const ending = stack.move();
  const cut = async (from: number, to: number): Promise<void> => {
    await present(namespaces[to - 1], `host ${to}`).nft(`add element inet cut from { ${addressOf(from)} }`);
  };
  return {
    hosts: namespaces.map(({ enter }, index) => ({ address: addressOf(index + 1), enter })),
    cut,
    cutApart: async (one, other) => {
      await cut(one, other);
      await cut(other, one);
    },
    heal: async () => {
      for (const namespace of namespaces) await namespace.nft("flush set inet cut from");
    },
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}

function addressOf(id: number): string {
  return `${PREFIX}.${id}`;
}
