/**
 * Builds networks of Linux network namespaces: one bridge, and a veth pair to each host. The kernel removes a namespace
 * and its devices when its last process exits. Callers add their own faults.
 *
 * @module
 */
import { findProgram, runTool } from "../programs.ts";

export const BRIDGE_DEVICE = "hub";
const ETHERNET_MTU = 1500;

/** A network namespace, identified by a process inside it. */
export class NetworkNamespace {
  /** The command prefix that runs a program in the namespace. */
  readonly enter: readonly string[];

  constructor(readonly pid: number) {
    this.enter = pid === Deno.pid ? [] : ["nsenter", `--net=/proc/${pid}/ns/net`];
  }

  /** This process's namespace. Make sure that it is a private one before changing it. */
  static current(): NetworkNamespace {
    return new NetworkNamespace(Deno.pid);
  }

  /** Creates an empty namespace. Its process exits when stdin closes, so it never outlives this one. */
  static async create(stack: AsyncDisposableStack): Promise<NetworkNamespace> {
    const holder = new Deno.Command("unshare", {
      args: ["--net", "sh", "-c", "echo; exec cat"],
      stdin: "piped",
      stdout: "piped",
      detached: true,
    }).spawn();
    stack.defer(async () => {
      await holder.stdin.close();
      await holder.status;
    });
    // The shell prints its line from inside the new namespace.
    for await (const _ of holder.stdout) return new NetworkNamespace(holder.pid);
    throw new Error("unshare could not create a network namespace");
  }

  /** Runs `ip` commands in order. */
  async ip(...commands: string[]): Promise<void> {
    for (const command of commands) await runTool([...this.enter, findProgram("ip"), ...command.split(" ")]);
  }

  /** Runs `nft` commands as one transaction, and returns their output. */
  nft(...commands: string[]): Promise<string> {
    return runTool([...this.enter, findProgram("nft"), commands.join("; ")]);
  }

  /** Creates the bridge here. With an address, programs in this namespace can reach the hosts. */
  async createBridge(address: string | null): Promise<void> {
    await this.ip("link set lo up", `link add ${BRIDGE_DEVICE} up type bridge`);
    if (address !== null) await this.ip(`addr add ${address}/24 dev ${BRIDGE_DEVICE}`);
  }

  /** Connects a host to this namespace's bridge. The host gets `address` on `eth0`. */
  async attach(host: NetworkNamespace, address: string, mtu = ETHERNET_MTU): Promise<void> {
    const port = `port${host.pid}`;
    await this.ip(
      `link add ${port} type veth peer name eth0 netns ${host.pid}`,
      `link set ${port} master ${BRIDGE_DEVICE} mtu ${mtu} up`,
    );
    await host.ip("link set lo up", `addr add ${address}/24 dev eth0`, `link set eth0 mtu ${mtu} up`);
  }
}
