import { formatHostPort, type HostPort, messageOf } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";

const FIRST_FREE_PORT = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

/** Returns the names of the settings that use a privileged port. */
export function privilegedPortSettings({ raft, api, router }: NodeConfig): string[] {
  const first = Number(Deno.readTextFileSync(FIRST_FREE_PORT));
  const ports = {
    "raft.listen": raft.listen,
    "api.listen": api.listen,
    "router.read_write": router.readWrite,
    "router.read_only": router.readOnly,
  };
  return Object.entries(ports).flatMap(([name, address]) => address !== null && address.port < first ? [name] : []);
}

/**
 * Checks that this node can bind all its ports, before anything is created. The listeners know only their addresses;
 * this check can name the setting to correct.
 *
 * @param command `init` has no file to correct yet. `serve` checks PostgreSQL's port later: its own server may run.
 * @throws {Error} When a port is taken, or an address is not this machine's.
 */
export function checkPortsAvailable(
  config: NodeConfig,
  command: "serve" | "init" = "serve",
): void {
  const isInit = command === "init";
  for (const [section, key, address] of listenersOf(config)) {
    const setting = isInit ? `--${section}-${key.replace("_", "-")}` : `${key} in [${section}]`;
    tryToListen(setting, address, !isInit && section === "postgresql");
  }
}

/** The addresses that a node listens on, with their settings. */
export function listenersOf({ raft, api, router, postgresql }: NodeConfig): [section: string, key: string, HostPort][] {
  const addresses = [
    ["raft", "listen", raft.listen],
    ["api", "listen", api.listen],
    ["router", "read_write", router.readWrite],
    ["router", "read_only", router.readOnly],
    ["postgresql", "listen", postgresql.managed ? postgresql.listen : null],
  ] as const;
  return addresses.flatMap(([section, key, address]) => address ? [[section, key, address]] : []);
}

function tryToListen(setting: string, address: HostPort, mayBeTaken: boolean): void {
  try {
    Deno.listen({ hostname: address.host, port: address.port }).close();
  } catch (error) {
    if (mayBeTaken && error instanceof Deno.errors.AddrInUse) return;
    const where = formatHostPort(address);
    const otherPort = where.replace(/\d+$/, "PORT");
    throw new Error(
      error instanceof Deno.errors.AddrInUse
        ? `Port ${where} is taken by another process: stop that one, or set ${setting} to ${otherPort}`
        : `Can't listen at ${where}: ${messageOf(error)}; correct ${setting}`,
      { cause: error },
    );
  }
}
