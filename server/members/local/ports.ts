/**
 * Checks the ports that a node is configured to listen on, before it starts.
 *
 * @module
 */
import { formatHostPort, type HostPort, messageOf } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";

const UNPRIVILEGED_PORT_START_FILE = "/proc/sys/net/ipv4/ip_unprivileged_port_start";

/** A listen address, and the setting that configures it. */
interface Listener {
  readonly section: string;
  readonly key: string;
  readonly address: HostPort;
}

/** Returns the names of the settings for which pgraft itself, rather than PostgreSQL, binds a privileged port. */
export function privilegedPortSettings({ raft, api, router }: NodeConfig): string[] {
  const firstUnprivileged = Number(Deno.readTextFileSync(UNPRIVILEGED_PORT_START_FILE));
  const ports = {
    "raft.listen": raft.listen,
    "api.listen": api.listen,
    "router.read_write": router.readWrite,
    "router.read_only": router.readOnly,
  };
  return Object.entries(ports)
    .filter(([, address]) => address !== null && address.port < firstUnprivileged)
    .map(([name]) => name);
}

/**
 * Checks that this node can bind all its ports, before anything is created. The listeners know only their addresses;
 * this check can name the setting to correct.
 *
 * @param command For `init`, errors name a flag, because there is no file yet. For `serve`, PostgreSQL's port may be
 * taken, because the node's own PostgreSQL may still be running.
 * @throws {Error} When a port is taken, or an address is not this machine's.
 */
export function checkPortsAvailable(
  config: NodeConfig,
  command: "serve" | "init" = "serve",
): void {
  const isInit = command === "init";
  for (const { section, key, address } of listenersOf(config)) {
    const setting = isInit ? `--${section}-${key.replace("_", "-")}` : `${key} in [${section}]`;
    tryToListen(setting, address, { mayBeTaken: !isInit && section === "postgresql" });
  }
}

/** The addresses that a node listens on, with their settings. */
export function listenersOf({ raft, api, router, postgresql }: NodeConfig): Listener[] {
  const candidates = [
    { section: "raft", key: "listen", address: raft.listen },
    { section: "api", key: "listen", address: api.listen },
    { section: "router", key: "read_write", address: router.readWrite },
    { section: "router", key: "read_only", address: router.readOnly },
    { section: "postgresql", key: "listen", address: postgresql.managed ? postgresql.listen : null },
  ];
  return candidates.filter((candidate): candidate is Listener => candidate.address !== null);
}

function tryToListen(setting: string, address: HostPort, { mayBeTaken }: { readonly mayBeTaken: boolean }): void {
  try {
    Deno.listen({ hostname: address.host, port: address.port }).close();
  } catch (error) {
    const where = formatHostPort(address);
    if (!(error instanceof Deno.errors.AddrInUse)) {
      throw new Error(`Could not listen on ${where}: ${messageOf(error)}. Check ${setting}`, { cause: error });
    }
    if (mayBeTaken) return;
    const otherPort = where.replace(/\d+$/, "PORT");
    throw new Error(
      `Address ${where} is already in use. Stop the process that is using it, or set ${setting} to ${otherPort}`,
      {
        cause: error,
      },
    );
  }
}
