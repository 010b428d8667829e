import { present } from "../../../base/mod.ts";
import { hasProgram, runTool } from "../programs.ts";
import { type ManagedProcess, startProcess } from "./process.ts";
import { until } from "./until.ts";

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
  await run("ip", "link", "set", "lo", "up");
  await run("ip", "link", "add", "hub", "type", "bridge");
  await run("ip", "addr", "add", `${PREFIX}.${HUB}/24`, "dev", "hub");
  await run("ip", "link", "set", "hub", "up");
  const hosts: Host[] = [];
  for (let id = 1; id <= size; id++) {
    // This process keeps the namespace alive.
    const holder = stack.use(
      startProcess({ name: `network ${id}`, command: "unshare", args: ["--net", "sleep", "infinity"] }),
    );
    hosts.push(await connect(holder, id));
  }
  const ending = stack.move();
  const nft = (id: number, ...words: string[]): Promise<void> =>
    run(...present(hosts[id - 1], `host ${id}`).enter, "nft", ...words);
  const cut = (from: number, to: number): Promise<void> =>
    nft(to, "add", "element", "inet", "cut", "from", `{ ${PREFIX}.${from} }`);
  return {
    hosts,
    cut,
    cutApart: async (one, other) => {
      await cut(one, other);
      await cut(other, one);
    },
    heal: async () => {
      for (const id of hosts.keys()) {
        await nft(id + 1, "flush", "set", "inet", "cut", "from");
      }
    },
    [Symbol.asyncDispose]: () => ending.disposeAsync(),
  };
}

/** Sets up a namespace's address and the packet filter for partitions. */
async function connect(holder: ManagedProcess, id: number): Promise<Host> {
  const { pid } = holder;
  await untilApart(pid);
  const enter = ["nsenter", `--net=/proc/${pid}/ns/net`];
  const address = `${PREFIX}.${id}`;
  const port = `port${id}`;
  const peer = ["peer", "name", "eth0", "netns", String(pid)];
  await run("ip", "link", "add", port, "type", "veth", ...peer);
  await run("ip", "link", "set", port, "master", "hub");
  await run("ip", "link", "set", port, "up");
  const within = (...words: string[]): Promise<void> => run(...enter, ...words);
  await within("ip", "link", "set", "lo", "up");
  await within("ip", "addr", "add", `${address}/24`, "dev", "eth0");
  await within("ip", "link", "set", "eth0", "up");
  await within("nft", "add table inet cut");
  await within("nft", "add set inet cut from { type ipv4_addr; }");
  await within("nft", "add chain inet cut in { type filter hook input priority 0; }");
  await within("nft", "add rule inet cut in ip saddr @from drop");
  return { address, enter };
}

/** Waits until a process has its own network namespace. */
async function untilApart(pid: number): Promise<void> {
  const own = await Deno.readLink("/proc/self/ns/net");
  await until(async () => await Deno.readLink(`/proc/${pid}/ns/net`) !== own || null, {
    what: `process ${pid} has a network of its own`,
  });
}

async function run(...line: string[]): Promise<void> {
  await runTool(line);
}
