import { formatHostPort, type HostPort, messageOf } from "../../base/mod.ts";
import type { NodeConfig } from "../config/mod.ts";

/**
 * Checks that this node can bind all its ports, before anything is created. The listeners know only their addresses;
 * this check can name the setting to correct.
 *
 * @param config The node's configuration.
 * @param command `init` has no file to correct yet. `serve` checks PostgreSQL's port later: its own server may run.
 * @throws {Error} When a port is taken, or an address is not this machine's.
 */
export function checkPortsAvailable(
  { raft, api, bridge, router, postgresql }: NodeConfig,
  command: "serve" | "init" = "serve",
): void {
  const isInit = command === "init";
  const addresses: [section: string, key: string, place: HostPort | null][] = [
    ["raft", "listen", raft.listen],
    ["api", "listen", api.listen],
    ["bridge", "listen", bridge.listen],
    ["router", "read_write", router.readWrite],
    ["router", "read_only", router.readOnly],
    [
      "postgresql",
      "listen",
      isInit && postgresql.managed ? postgresql.listen : null,
    ],
  ];
  for (const [section, key, address] of addresses) {
    if (address === null) continue;
    const setting = isInit
      ? `--${section}-${key.replace("_", "-")}`
      : `${key} in [${section}]`;
    tryToListen(setting, address);
  }
}

function tryToListen(setting: string, address: HostPort): void {
  try {
    Deno.listen({ hostname: address.host, port: address.port }).close();
  } catch (error) {
    const where = formatHostPort(address);
    throw new Error(
      error instanceof Deno.errors.AddrInUse
        ? `Port ${where} is taken by another process: stop that one, or set ${setting} to ${
          where.replace(/\d+$/, "PORT")
        }`
        : `Can't listen at ${where}: ${messageOf(error)}; correct ${setting}`,
      { cause: error },
    );
  }
}
